"""Processes of the previous release and of today reach each other's sockets, on any member."""

import json
import subprocess
from contextlib import contextmanager

import pytest

from harness.processes.program import Program
from harness.releases.clusters import TypedCluster
from harness.releases.library import PREVIOUS, ROOT, Library, build
from harness.waiting import TIMEOUT_SECONDS

pytestmark = pytest.mark.slow

PEER = f"""
import asyncio, json, sys
from rafthttp.contrib.channels import Layer

async def main():
    layer = Layer(sys.argv[1], timeout={TIMEOUT_SECONDS})
    while line := await asyncio.to_thread(sys.stdin.readline):
        name, *arguments = json.loads(line)
        result = await asyncio.wait_for(getattr(layer, name)(*arguments), {TIMEOUT_SECONDS})
        print(json.dumps(result), flush=True)

asyncio.run(main())
"""


@contextmanager
def start_peer(library, cluster):
    """Yield a function that calls a method of the layer in another process."""

    def call(*words):
        print(json.dumps(words), file=process.stdin, flush=True)
        return json.loads(process.stdout.readline())

    environment = library.environment(cluster.directory, cluster.directory)
    with Program(
        library.command("peer", *cluster.members),
        env={**environment, "RAFTHTTP_SECRET_FILE": str(cluster.directory / "secret")},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as process:
        yield call
        process.communicate()  # it ends with its input


@pytest.mark.wide
def test_sockets_and_workers_of_both_releases_get_all_during_an_upgrade(tmp_path):
    (tmp_path / "peer.py").write_text(PEER)
    earlier = build(PREVIOUS)
    today = Library("today", ROOT / "src")
    with (
        TypedCluster(tmp_path, 1, module="theatre") as cluster,
        start_peer(earlier, cluster) as old,
        start_peer(today, cluster) as new,
    ):
        for library in (earlier, today):
            cluster.start(library)
            cluster.write(1)
            for sender, receiver in ((old, new), (new, old)):
                channel = receiver("new_channel")
                receiver("group_add", "own", channel)
                sender("group_add", "other", channel)
                for method, to in (
                    ("group_send", "own"),
                    ("group_send", "other"),
                    ("send", channel),
                ):
                    sender(method, to, {"to": to})
                    assert receiver("receive", channel) == {"to": to}
                sender("send", "jobs", {"to": "jobs"})
                assert receiver("receive", "jobs") == {"to": "jobs"}
                receiver("close")
