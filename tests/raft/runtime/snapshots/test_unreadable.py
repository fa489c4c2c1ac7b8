"""A leader cannot read an entry of its own log that a follower needs."""

import asyncio
import logging
from dataclasses import replace

import pytest

from harness.clocks.virtual_time import in_virtual_time
from harness.faults.faulty_store import FaultyStore
from harness.pages.markdown import assert_event_is_documented
from harness.raft.memory_cluster import MemoryCluster, Recorder
from harness.waiting import until
from rafthttp.raft.errors import CorruptLogError, RemoteError, StorageError
from rafthttp.raft.raft import copy_control
from rafthttp.raft.storage.memory import MemoryStore
from rafthttp.raft.types import State
from rafthttp.testing.cluster import fast_config

COMMANDS = [b"%d" % number for number in range(10)]
CHECKSUM = CorruptLogError("a wrong checksum")


class WithoutSnapshots(Recorder):
    def snapshot(self):
        raise OSError("no space")


def faulty_cluster(size=3, make_fsm=Recorder):
    return MemoryCluster(
        size,
        make_fsm=make_fsm,
        make_store=lambda _: FaultyStore(MemoryStore(), blocking=False),
        config=replace(fast_config(), trailing_logs=20),
    )


async def miss_commands(cluster, absent):
    """Let n1 lead, and write while some members are stopped. Return the fifth command's index."""
    leader = await cluster.leader()
    if leader.id != "n1":
        await leader.leadership_transfer_to_server("n1", cluster.address("n1"))
    await cluster.rafts["n1"].barrier()
    await cluster.converged()
    for name in absent:
        await cluster.stop(name)
    first = cluster.rafts["n1"].last_index + 1
    for command in COMMANDS:
        await cluster.rafts["n1"].apply(command)
    await cluster.converged()
    return first + 4


def damage(cluster, name, index, error=CHECKSUM):
    """Damage an applied entry, which the server no longer has in memory."""
    driver = cluster.rafts[name]._driver
    driver.cache.reset(driver.core.last_index)
    cluster.stores[name].unreadable[index] = error


async def has_all_commands(cluster, *names):
    await until(lambda: all(cluster.fsms[name].data == COMMANDS for name in names))


def count(caplog, text):
    return sum(text in message for message in caplog.messages)


@pytest.mark.parametrize(
    ("error", "has_snapshot"),
    [
        (CHECKSUM, True),
        (CHECKSUM, False),
        (IndexError("no such row"), False),
        (StorageError("input/output error"), False),
    ],
)
@in_virtual_time
async def test_the_only_follower_gets_one_snapshot_and_is_not_blamed(error, has_snapshot, caplog):
    caplog.set_level(logging.INFO, "rafthttp.raft")
    async with faulty_cluster() as cluster:
        index = await miss_commands(cluster, ["n3"])
        leader = cluster.rafts["n1"]
        if has_snapshot:
            await leader.snapshot()
        damage(cluster, "n1", index, error)
        await cluster.stop("n2")
        await cluster.start("n3")
        await has_all_commands(cluster, "n3")
        await (await cluster.leader()).apply(b"more")
        assert leader.stats()["log_error_index"] == index
        assert str(error) in leader.stats()["log_error"]
        assert cluster.rafts["n3"].stats()["log_error"] is None
    (record,) = (record for record in caplog.records if "of its own log" in record.message)
    assert record.message.startswith(f"n1 cannot read entry {index} ")
    assert_event_is_documented(record)
    assert count(caplog, "Took snapshot") == count(caplog, "Sending the snapshot") == 1
    assert count(caplog, "does not accept") == 0


@in_virtual_time
async def test_a_follower_that_cannot_take_the_snapshot_causes_no_election(monkeypatch, caplog):
    async def refuse(*_):
        raise RemoteError("no space")

    async with faulty_cluster() as cluster:
        damage(cluster, "n1", await miss_commands(cluster, ["n3"]))
        leader = cluster.rafts["n1"]
        term = leader.current_term
        monkeypatch.setattr(leader._driver._outbound._transport, "install_snapshot", refuse)
        await cluster.start("n3")
        await asyncio.sleep(10)
        assert (leader.state, leader.current_term) == (State.LEADER, term)
    assert count(caplog, "No snapshot could be sent to n3: no space")


@in_virtual_time
async def test_two_followers_share_a_new_snapshot_if_the_old_one_ends_too_early(caplog):
    caplog.set_level(logging.INFO, "rafthttp.raft")
    async with faulty_cluster(5) as cluster:
        leader = await cluster.leader()
        await leader.barrier()
        await cluster.converged()
        await cluster.rafts["n1"].snapshot()
        caplog.clear()
        damage(cluster, "n1", await miss_commands(cluster, ["n4", "n5"]))
        await cluster.start("n4")
        await cluster.start("n5")
        await has_all_commands(cluster, "n4", "n5")
    assert count(caplog, "Took snapshot") == 1
    assert count(caplog, "Sending the snapshot") == 2


@in_virtual_time
async def test_the_mark_goes_away_when_a_snapshot_lets_the_log_drop_the_entry():
    async with faulty_cluster() as cluster:
        damage(cluster, "n1", await miss_commands(cluster, ["n3"]))
        await cluster.start("n3")
        await has_all_commands(cluster, "n3")
        leader = cluster.rafts["n1"]
        assert leader.stats()["log_error"] == "a wrong checksum"
        for _ in range(20):  # `trailing_logs`
            await leader.apply(b"more")
        await leader.snapshot()
        await until(lambda: leader.stats()["log_error"] is None)


@pytest.mark.parametrize("is_withheld", [False, True])
@in_virtual_time
async def test_a_leader_without_a_snapshot_hands_over_to_an_intact_voter(is_withheld, caplog):
    async with faulty_cluster(make_fsm=Recorder if is_withheld else WithoutSnapshots) as cluster:
        damage(cluster, "n1", await miss_commands(cluster, ["n3"]))
        if is_withheld:
            copy_control(cluster.rafts["n1"]).withhold("its copy differs")
        await cluster.start("n3")
        await has_all_commands(cluster, "n3")
        assert (await cluster.leader()).id == "n2"
    assert count(caplog, "n1 transfers its leadership to n2, because it cannot read") == 1


@in_virtual_time
async def test_a_later_leader_with_a_damaged_log_sends_a_snapshot_too():
    async with faulty_cluster() as cluster:
        index = await miss_commands(cluster, ["n3"])
        damage(cluster, "n1", index)
        damage(cluster, "n2", index + 1)
        copy_control(cluster.rafts["n1"]).withhold("its copy differs")
        await cluster.start("n3")
        await has_all_commands(cluster, "n3")
        assert cluster.rafts["n2"].stats()["log_error_index"] == index + 1


@pytest.mark.wide
@in_virtual_time
async def test_without_any_remedy_the_cluster_serves_on_quietly_until_the_entry_is_read(caplog):
    async with faulty_cluster(make_fsm=WithoutSnapshots) as cluster:
        index = await miss_commands(cluster, ["n3"])
        damage(cluster, "n1", index)
        damage(cluster, "n2", index)
        first_term = cluster.rafts["n1"].current_term
        await cluster.start("n3")
        await asyncio.sleep(60)
        leader = await cluster.leader()
        await leader.barrier()
        assert cluster.fsms["n3"].data == COMMANDS[:4], "nothing is skipped"
        # Each of the two gives way at once and after 30 s, and tries a snapshot after 5, 15, 35 s.
        assert leader.current_term - first_term <= 4
        assert leader.metrics().snapshot_failures <= 4
        assert count(caplog, "of its own log") == count(caplog, "n3 waits for entry") == 2
        cluster.stores[leader.id].unreadable.clear()
        await has_all_commands(cluster, "n3")
        assert leader.stats()["log_error"] is None


async def restart_with_damaged_tail(cluster):
    """Let n1 lead again with an unreadable entry that no other member has. n2 stays stopped."""
    await miss_commands(cluster, [])
    await cluster.stop("n2")
    await cluster.stop("n3")
    leader = cluster.rafts["n1"]
    await asyncio.gather(leader.apply(b"never acknowledged"), return_exceptions=True)
    await cluster.stop("n1")
    cluster.stores["n1"].unreadable[leader.last_index] = CHECKSUM
    await cluster.start("n1")
    await cluster.start("n3")
    assert (await cluster.leader()).id == "n1"


@in_virtual_time
async def test_an_uncommitted_entry_is_kept_until_the_others_can_decide_about_it(caplog):
    async with faulty_cluster() as cluster:
        await restart_with_damaged_tail(cluster)
        await until(lambda: count(caplog, "the entry is not applied yet"))
        assert cluster.rafts["n1"].state is State.LEADER, "n2 might have acknowledged the entry"
        # So a leader does not show that the data of n2 are dispensable. Only a commit does.
        assert cluster.rafts["n1"].commit_index < cluster.rafts["n1"].last_index
        assert count(caplog, "Start all other members. If they commit") == 1
        await cluster.start("n2")
        await until(lambda: cluster.rafts["n1"].state is State.FOLLOWER)
        await (await cluster.leader()).barrier()
        await cluster.converged()
        await has_all_commands(cluster, *cluster.ids)
        assert cluster.rafts["n1"].stats()["log_error"] is None, "the new leader has replaced it"


@in_virtual_time
async def test_a_server_that_cannot_read_the_next_entry_to_apply_stops_and_says_why(caplog):
    async with faulty_cluster() as cluster:
        index = await miss_commands(cluster, [])
        await cluster.stop("n1")
        cluster.stores["n1"].unreadable[index] = CHECKSUM
        damaged = await cluster.start("n1")
        await until(lambda: damaged.state is State.SHUTDOWN)
        await (await cluster.leader()).apply(b"more")
    assert count(caplog, f"It cannot read entry {index} of its log. Start all other members") == 1
    assert count(caplog, "every member that applies it stops") == 0
