"""Today's code sends a field where the previous release matches words. Each reads the other."""

import json
import shutil

import pytest

from harness.releases.clusters import TypedCluster

pytestmark = pytest.mark.wide

ANSWERS = """
import sys
from rafthttp import PausedError
from rafthttp.member.forwarding.format import decode_answers, encode_answers

if sys.argv[1:]:
    result, lost, raised, paused = decode_answers(bytes.fromhex(sys.argv[1]), 4)
    assert (result, raised.why_unsendable, type(paused)) == (7, None, PausedError)
    assert lost.why_unsendable.startswith("TypeError")
else:
    print(encode_answers([7, object(), KeyError("a"), PausedError("paused")]).hex())
"""

CHOOSER = """
import json, sys
from rafthttp.cli.asking import find_member

outsider = json.loads(sys.argv[1])
cut_off = {"asked": "n1", "leader": None, "servers": [], "headline": "No leader"}
print(find_member(["outsider", "cut off"], {"outsider": outsider, "cut off": cut_off}.get)[0])
"""


@pytest.fixture(params=["to the release", "from the release"])
def sender_and_reader(request, release, today):
    return (today, release) if request.param == "to the release" else (release, today)


def run(library, directory, program, *arguments):
    (directory / "program.py").write_text(program)
    return library.run(library.environment(directory, directory), "program", *arguments).strip()


def test_a_result_that_cannot_be_sent_has_its_reason(sender_and_reader, tmp_path):
    sender, reader = sender_and_reader
    run(reader, tmp_path, ANSWERS, run(sender, tmp_path, ANSWERS))


class RenamingCluster(TypedCluster):
    """A member that has lost its data starts with another id."""

    def __init__(self, directory):
        super().__init__(directory, module="post_office")
        self._renamed = None

    def id(self, member):
        return "renamed" if member == self._renamed else super().id(member)

    def lose_data(self, member):
        self.kill(member)
        shutil.rmtree(self.data_dir(member))
        self._renamed = member


def test_a_server_learns_who_has_its_address_and_is_known_as_no_member(sender_and_reader, tmp_path):
    leading, joining = sender_and_reader
    with RenamingCluster(tmp_path) as cluster:
        last = cluster.members[-1]
        cluster.start(leading)
        cluster.lose_data(last)
        cluster.launch(joining, last).wait_for("run `rafthttp remove n3`")

        overview = cluster.request("GET", "/servers", last).json()
        assert run(leading, tmp_path, CHOOSER, json.dumps(overview)) == "cut off"
