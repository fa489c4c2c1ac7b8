"""A program of release 0.1 has kept its term and its vote in a stable store beside the log store.

In the scene `stable_store_continued`, release 0.12 has run the same program afterwards.
"""

from contextlib import closing

import pytest

from harness.archives.packing import unpack
from harness.pages import block, run_python
from rafthttp import Config, Configuration, Server, SessionFSM, recover_cluster
from rafthttp.raft import InmemNetwork, InmemTransport, Raft, SqliteStore
from rafthttp.raft.errors import DataDirectoryError
from rafthttp.raft.runtime.log import stored_state
from tests.legacy.notes import NAMES, Notes, open_stores, three_servers

pytestmark = pytest.mark.slow

UPGRADE = "docs/upgrade.md"


@pytest.fixture(params=["stable_store", "stable_store_continued"])
def answers(request, tmp_path):
    return unpack("0.1", request.param, tmp_path).answers


async def follow_recipe(directory):
    """Copy each server's stable store, and return the term and vote that it starts with."""
    recipe = await run_python(block(UPGRADE, "def copy_stable_store"))
    votes = {}
    for name in NAMES:
        log, snapshots = open_stores(directory, name)
        with closing(log), closing(SqliteStore.open(directory / f"{name}-stable", name)) as stable:
            recipe.copy_stable_store(stable, log)
            state = stored_state.inspect(log, snapshots, lambda *_: None).hard_state
        votes[name] = [state.term, state.voted_for]
    return votes


@pytest.mark.wide
async def test_the_recipe_keeps_the_vote_and_every_command(tmp_path, answers):
    assert await follow_recipe(tmp_path) == answers["votes"]
    async with three_servers(tmp_path) as machines:
        assert [machine.notes for machine in machines] == [answers["notes"]] * 3

    for name, (term, _) in (await follow_recipe(tmp_path)).items():
        assert term > answers["votes"][name][0], "a second run keeps the later vote"
    async with three_servers(tmp_path) as machines:
        assert [machine.notes for machine in machines] == [answers["notes"]] * 3


async def start(fsm, log, snapshots):
    await Raft.start(Config("n1"), fsm, log, snapshots, InmemTransport(InmemNetwork(), "n1:1"))


async def recover(fsm, log, snapshots):
    await recover_cluster(Config("n1"), fsm, log, snapshots, Configuration((Server("n1", "n1:1"),)))


@pytest.mark.parametrize("way", [start, recover])
@pytest.mark.parametrize("has_sessions", [False, True])
async def test_without_the_recipe_the_data_are_refused_unchanged(
    tmp_path, answers, way, has_sessions
):
    log, snapshots = open_stores(tmp_path, "n1")
    with closing(log):
        before = log.get_records(log.first_index(), log.last_index(), 1 << 20)
        with pytest.raises(DataDirectoryError, match=r"could vote twice.*stable_store"):
            await way(SessionFSM(Notes()) if has_sessions else Notes(), log, snapshots)
        assert log.get_records(log.first_index(), log.last_index(), 1 << 20) == before
        assert log.get(stored_state.COMMITTED) is None
    assert await follow_recipe(tmp_path) == answers["votes"]
