"""The key-value service accepts a ttl once all members have it, and never ignores a client's."""

import asyncio
import json
import signal
import subprocess

import httpx
import pytest

from harness.processes.program import Program
from harness.releases.clusters import KeyValueCluster
from harness.releases.library import LAST_WITH_FORMAT_1, build, name_of
from harness.waiting import TIMEOUT_SECONDS
from rafthttp import Outcome
from rafthttp.kv.client import KVClient, ServiceError

pytestmark = [pytest.mark.wide, pytest.mark.process]


async def check_client_is_refused(member):
    async with KVClient(member, discover=False) as client:
        with pytest.raises(ServiceError, match="earlier release") as raised:
            await client.put("brief", b"", ttl=1)
        assert raised.value.outcome is Outcome.DEFINITE
        assert await client.get("brief") is None


def watch_expiry(cluster, earlier, today):
    member = cluster.members[0]
    with Program(
        earlier.command("rafthttp", "kv", "watch", "brief"),
        env=cluster.environment(earlier, member),
        stdout=subprocess.PIPE,
    ) as watcher:
        watcher.stdout.readline()
        cluster.command_line(today, member, "kv", "put", "brief", "v", "--ttl", "50ms")
        events = [json.loads(watcher.stdout.readline())["type"] for _ in range(2)]
        watcher.stop(signal.SIGINT)
    return events


@pytest.mark.parametrize("commit", [LAST_WITH_FORMAT_1], ids=name_of)
def test_a_ttl_is_refused_until_the_last_member_is_upgraded(commit, today, tmp_path):
    earlier = build(commit)
    with KeyValueCluster(tmp_path, 2) as cluster:
        first, second = cluster.members
        cluster.start(earlier)
        cluster.write(3)
        cluster.start(today, first)
        cluster.write(3)
        asyncio.run(check_client_is_refused(second))
        url = f"http://{first}/kv/brief?ttl=1"
        refused = httpx.put(url, trust_env=False, timeout=TIMEOUT_SECONDS)
        assert refused.status_code == 503
        assert "not all members" in refused.json()["error"]
        cluster.start(today, second)
        assert watch_expiry(cluster, earlier, today) == ["put", "delete"]
        cluster.check_copies()
