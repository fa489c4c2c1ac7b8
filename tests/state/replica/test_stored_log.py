"""A release that cannot use the data on its disk is refused at its start, and says why."""

import shutil
from contextlib import nullcontext, suppress
from types import SimpleNamespace

import pytest

from harness.servers.typed_nodes import TypedNodes
from harness.state.typed_members import Members
from harness.waiting import until
from rafthttp import Node, RaftError, RaftHttpError, ShutdownError, StateMachine, command
from rafthttp.raft.errors import NothingNewToSnapshotError
from rafthttp.state.builtin.versions import AGES_SINCE
from rafthttp.state.replica.stored_log import LogLandmark, check_marks, find_marks


def release(kind, **attributes):
    class Shop(StateMachine):
        price: kind = 1
        version = attributes.get("version", 1)
        oldest = attributes.get("oldest", 1)

        @command
        def double(self) -> None:
            self.price *= 2

    return Shop


async def double(machine, directory, *, takes_snapshot=False):
    """Call the command. Of the snapshots of this run, only one that was asked for stays."""
    before = set(directory.glob("snapshots/*"))
    async with Node(machine, data_dir=directory) as node:
        await node.call(machine.double)
        await until(lambda: not node._typed.fsm.rules.differ, "the release is active")
        if takes_snapshot:
            with suppress(NothingNewToSnapshotError):
                await node.raft.snapshot()
        price = node.state.price
    for one in set() if takes_snapshot else set(directory.glob("snapshots/*")) - before:
        shutil.rmtree(one)
    return price


@pytest.mark.slow
@pytest.mark.parametrize("takes_snapshot", [False, True])
async def test_another_type_is_refused_and_the_old_release_starts_again(tmp_path, takes_snapshot):
    await double(release(int), tmp_path, takes_snapshot=takes_snapshot)
    with pytest.raises(RaftHttpError, match=r"Shop\.price has another type"):
        await Node(release(float), data_dir=tmp_path).start()
    assert await double(release(int), tmp_path) == 4


@pytest.mark.slow
async def test_a_rollback_is_refused_if_the_log_behind_the_snapshot_has_a_later_release(tmp_path):
    await double(release(int), tmp_path, takes_snapshot=True)
    await double(release(int, version=2), tmp_path)
    with pytest.raises(RaftHttpError, match="version 2 of Shop is active, and it has 1"):
        await Node(release(int), data_dir=tmp_path).start()


@pytest.mark.slow
async def test_a_release_without_old_rules_needs_a_snapshot_behind_their_commands(tmp_path):
    await double(release(int), tmp_path)
    await double(release(int, version=2), tmp_path)
    last = release(int, version=3, oldest=2)
    with pytest.raises(RaftHttpError, match="only has the rules from version 2 on"):
        await Node(last, data_dir=tmp_path).start()
    await double(release(int, version=2), tmp_path, takes_snapshot=True)
    assert await double(last, tmp_path) == 16


@pytest.mark.wide
async def test_callers_of_a_member_that_learns_of_the_other_type_later_see_the_cause(
    tmp_path,
):
    old, new = release(int), release(float)
    nodes = TypedNodes(tmp_path, old)
    try:
        for number in range(3):
            await nodes.start(number)
        await nodes.running[0].call(old.double)
        await nodes.stop(2)
        shutil.rmtree(nodes._settings[2]["RAFTHTTP_DATA_DIR"])
        node = await nodes.start(2, new)
        await until(lambda: node.raft.failure, "the member stops")
        for call in (node.read(), node.call(new.double)):
            with pytest.raises(RaftError, match=r"Shop\.price has another type"):
                await call
    finally:
        await nodes.close()


@pytest.mark.slow
async def test_an_unreadable_entry_stops_the_node_at_every_start_and_callers_see_it(tmp_path):
    shop = release(int)
    async with Node(shop, data_dir=tmp_path) as node:
        with pytest.raises(TypeError, match="no command of Shop"):
            await node.apply(b"garbage")
        await node.call(shop.double)
        text = f"the entry at log index {node.raft.last_index + 1} cannot be read"
        with pytest.raises(ShutdownError, match="shut down"):
            await node.raft.apply(b"garbage")
        with pytest.raises(ShutdownError, match=text):
            await node.call(shop.double)
    async with Node(shop, data_dir=tmp_path) as node:
        with pytest.raises(ShutdownError, match=text):
            await node.read()


@pytest.mark.slow
async def test_a_release_without_a_command_of_the_log_is_refused(tmp_path):
    class Last(StateMachine):
        version = 2
        oldest = 1
        price: int = 1

    await double(release(int), tmp_path)
    with pytest.raises(RaftHttpError, match=r"the log has the command double at index \d+, which"):
        await Node(Last, data_dir=tmp_path).start()
    await double(release(int), tmp_path, takes_snapshot=True)
    async with Node(Last, data_dir=tmp_path) as node:
        assert (await node.read()).price == 4


def test_a_call_that_the_member_has_never_run_does_not_hide_one_that_it_has_run():
    class Last(StateMachine):
        version = 2
        oldest = 1
        price: int = 1

    shop = release(int)
    members = Members(shop)
    fsm = members.first.restarted(Last).fsm
    members.call(shop.double)
    members.call(shop.double)
    store = SimpleNamespace(
        first_index=lambda: 1,
        last_index=lambda: 3,
        get_records=lambda first, last, _: [log.data for log in members.log[first - 1 : last]],
    )
    marks = find_marks(store, after=1)

    rules = check_marks(fsm, marks, 3, is_durable=True, repairable_after=1)
    assert rules.lacking_commands == ["double"]
    with pytest.raises(RaftHttpError, match="the log has the command double at index 2"):
        check_marks(fsm, marks, 3, is_durable=True, repairable_after=2)


@pytest.mark.parametrize(("library_version", "replays"), [(0, False), (AGES_SINCE - 1, True)])
def test_a_higher_version_replays_an_earlier_command_only_in_a_log_of_0_12(
    library_version, replays
):
    shop = release(int)
    members = Members(shop, library_version=library_version)
    fsm = members.first.restarted(release(int, version=2, oldest=0)).fsm
    call = LogLandmark(2, None, "double")

    with nullcontext() if replays else pytest.raises(RaftHttpError, match="from version 2 on"):
        assert check_marks(fsm, [call], 2, is_durable=True).differ
