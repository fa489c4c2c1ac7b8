"""What programs of release 0.1 have stored opens whole, in every way to open it."""

from contextlib import closing

import pytest

from harness.archives.packing import unpack
from harness.waiting import until
from rafthttp import (
    Config,
    Configuration,
    Node,
    Server,
    SessionFSM,
    SessionRequest,
    State,
    recover_cluster,
)
from rafthttp.raft import InmemNetwork, InmemTransport, Raft
from tests.legacy.notes import Notes, open_stores, three_servers

pytestmark = pytest.mark.slow

ALONE = Configuration((Server("n1", "127.0.0.1:1"),))


async def open_node(directory, fsm):
    async with Node(fsm, id="n1", data_dir=directory / "n1") as node:
        await node.read_index()


async def open_server(directory, fsm):
    transport = InmemTransport(InmemNetwork(), "127.0.0.1:1")
    raft = await Raft.start(Config("n1"), fsm, *open_stores(directory, "n1"), transport)
    try:
        await until(lambda: raft.state is State.LEADER, "a leader")
        await raft.barrier()
    finally:
        await raft.shutdown()


async def recover(directory, fsm):
    log, snapshots = open_stores(directory, "n1")
    with closing(log):
        await recover_cluster(Config("n1"), fsm, log, snapshots, ALONE)


@pytest.mark.parametrize("scene", ["raw_fsm", "sessions", "sessions_log"])
@pytest.mark.parametrize("way", [open_node, open_server, recover])
async def test_every_acknowledged_command_is_applied_once(tmp_path, scene, way):
    answers = unpack("0.1", scene, tmp_path).answers
    for open_data in (way, open_node):
        notes = Notes()
        await open_data(tmp_path, notes if scene == "raw_fsm" else SessionFSM(notes))
        assert notes.notes == answers["notes"]


@pytest.mark.parametrize("scene", ["sessions", "sessions_log"])
async def test_a_repeated_request_gets_its_first_result(tmp_path, scene):
    answers, notes = unpack("0.1", scene, tmp_path).answers, Notes()
    async with Node(SessionFSM(notes), id="n1", data_dir=tmp_path / "n1") as node:
        for session, sequence, lowest, note, result in answers["requests"]:
            request = SessionRequest(bytes.fromhex(session), sequence, lowest)
            assert await node.apply(note.encode(), request_id=request) == result
        await node.apply(b"new")
    assert notes.notes == [*answers["notes"], "new"]


async def test_a_member_that_lagged_applies_the_same_requests(tmp_path):
    answers = unpack("0.1", "lagging_member", tmp_path).answers
    for _ in range(2):
        async with three_servers(tmp_path) as machines:
            assert [machine.notes for machine in machines] == [answers["notes"]] * 3
