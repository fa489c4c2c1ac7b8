"""New code starts from a snapshot: members take one at a stop, after a release, and by time."""

import asyncio
import shutil
import socket
import threading
from contextlib import suppress
from typing import Any

import pytest

from harness.queues.idle_site import run_site
from harness.servers.typed_nodes import TypedNodes
from harness.state.paused_shops import CentShop, EuroShop
from harness.state.shop_releases import call, compare_often, orders, release, snapshot_index
from harness.waiting import until
from rafthttp import Node, RaftError, StateMachine, command
from rafthttp.features.cluster_state import ClusterState
from rafthttp.member.copies import snapshot_times
from rafthttp.node.run_mode import RunMode
from rafthttp.state.replica.snapshots import Snapshot


@pytest.mark.slow
async def test_a_clean_stop_leaves_no_command_to_replay(tmp_path):
    acknowledged = []

    async def write(node, name):
        with pytest.raises(RaftError):  # noqa: PT012 - it writes until the stop
            for number in range(10**6):
                await call(node, "order", f"{name}{number}", 20)
                acknowledged.append(f"{name}{number}")

    async with Node(release(), data_dir=tmp_path) as node:
        writers = asyncio.gather(*(write(node, name) for name in "abcd"))
        await until(lambda: len(acknowledged) > 20, "some orders")
    await writers
    async with Node(release(9), data_dir=tmp_path) as node:
        assert set(acknowledged) <= set(await orders(node))


@pytest.mark.wide
async def test_a_sole_voter_applies_its_whole_log_before_its_last_snapshot(tmp_path):
    acknowledged = []

    async def write(calls):  # as for a client, whose commands arrive until Raft stops
        with suppress(RaftError):
            while True:
                acknowledged.append(await calls.call(CentShop.add, [100], {}))

    async with Node(CentShop, data_dir=tmp_path) as node:
        writers = asyncio.gather(*(write(node._typed.calls) for _ in range(4)))
        await until(lambda: len(acknowledged) > 20, "some orders")
    await writers
    async with Node(EuroShop, data_dir=tmp_path) as node:
        assert len((await node.read()).orders) == len(acknowledged)


@pytest.mark.slow
def test_a_node_that_ends_with_its_event_loop_takes_a_snapshot_too(tmp_path):
    async def serve(machine):
        node = Node(machine, data_dir=tmp_path)
        await node.start()
        if not await orders(node):
            await call(node, "order", "large", 20)
        return await orders(node)

    assert asyncio.run(serve(release())) == asyncio.run(serve(release(9))) == ["large"]


@pytest.mark.slow
async def test_a_stop_keeps_its_time_limit_and_logs_the_missing_snapshot(
    tmp_path, monkeypatch, caplog
):
    def never_ends(_, sink):
        while not threading.Event().wait(0.001):
            sink.flush()  # raises once the server gives up

    node = Node(release(), data_dir=tmp_path)
    with monkeypatch.context() as patch, node.process.running_as(RunMode(snapshot_seconds=0.05)):
        async with node:
            await call(node, "order", "a", 1)
            patch.setattr(Snapshot, "persist", never_ends)
    assert "n1 stops without a snapshot: it did not fit into 0.05 s" in caplog.text
    async with Node(release(), data_dir=tmp_path) as node:
        assert snapshot_index(node) == 0
        assert await orders(node) == ["a"]


class Notes(StateMachine):
    notes: list[Any]

    @command
    def add(self, text: str) -> None:
        self.notes.append(text)

    @command
    def add_set(self) -> None:
        self.notes.append({1})


class MoreNotes(Notes):
    version = 2
    oldest = 1


class OnlyMoreNotes(Notes):
    version = 3
    oldest = 2


@pytest.mark.slow
async def test_a_state_that_no_snapshot_can_keep_is_named_and_replayed(tmp_path, caplog):
    async with Node(Notes, data_dir=tmp_path) as node:
        await node.call(Notes.add_set)
    assert "stops without a snapshot" in caplog.text
    assert "the field notes of Notes" in caplog.text
    async with Node(Notes, data_dir=tmp_path) as node:
        assert (await node.read()).notes == [{1}]


@pytest.mark.slow
async def test_a_snapshot_follows_a_release(tmp_path, monkeypatch):
    compare_often(monkeypatch)
    async with Node(Notes, data_dir=tmp_path) as node:
        await node.call(Notes.add, "a")
    async with Node(MoreNotes, data_dir=tmp_path) as node:
        fsm = node._typed.fsm
        await until(lambda: 0 < fsm.activated_index <= snapshot_index(node), "a snapshot")


@pytest.mark.slow
async def test_a_change_gets_into_a_snapshot_by_time_and_an_idle_state_does_not(
    tmp_path, monkeypatch
):
    compare_often(monkeypatch)
    monkeypatch.setattr(snapshot_times, "AGE_SECONDS", 0.03)
    monkeypatch.setattr(snapshot_times, "_PAUSE_FACTOR", 0)
    looks, has_new_rules = [], snapshot_times.SnapshotTimes._has_new_rules
    monkeypatch.setattr(
        snapshot_times.SnapshotTimes,
        "_has_new_rules",
        lambda self: looks.append(1) or has_new_rules(self),
    )
    async with Node(Notes, data_dir=tmp_path) as node:
        await node.call(Notes.add, "a")
        index = node.raft.applied_index
        await until(lambda: snapshot_index(node) >= index, "a snapshot")
        taken = snapshot_index(node)
        await node.publish("events", "a heartbeat")
        looks.clear()
        await until(lambda: len(looks) > 200, "more than the age")
        assert snapshot_index(node) == taken


@pytest.mark.wide
@pytest.mark.parametrize("count", [1, 3])
@pytest.mark.parametrize("application", [StateMachine, Notes])
def test_the_librarys_commands_cause_no_snapshot_by_time_also_after_a_restart(count, application):
    async def script(site):
        async def snapshots():
            return {written.snapshots for written in await site.idle(minutes=12)}

        if application is Notes:
            assert await snapshots() == {1}  # of the fields' first values
        await site.on_leader(lambda node: node.call(ClusterState.mark_cache_reads, {}))
        assert await snapshots() == {0}
        for is_clean in (False, True):
            for member in site.members:
                if is_clean:
                    await member.spawn(member.stop())
                member.crash()
            await site.start()
            assert await snapshots() == {0}
        if application is Notes:
            await site.on_leader(lambda node: node.call(Notes.add, "a"))
            assert await snapshots() == {1}

    run_site(script, count, application)


@pytest.mark.wide
def test_a_command_that_was_replayed_after_a_crash_gets_its_snapshot_by_time():
    async def script(site):
        await site.on_leader(lambda node: node.raft.snapshot())
        await site.on_leader(lambda node: node.call(Notes.add, "a"))
        await site.idle(minutes=1)
        site.leader.crash()
        await site.start()
        return await site.idle(minutes=12)

    assert run_site(script, 1, Notes)[0].snapshots == 1


@pytest.mark.wide
def test_heartbeats_still_cause_a_snapshot_by_the_length_of_the_log():
    (written,) = run_site(lambda site: site.idle(minutes=180), 1)
    assert written.snapshots == written.entries // 8192 == 1


async def test_a_slow_snapshot_makes_the_next_one_by_time_wait(tmp_path, monkeypatch):
    monkeypatch.setattr(snapshot_times, "AGE_SECONDS", 0.03)
    pauses = []
    monkeypatch.setattr(snapshot_times.random, "uniform", lambda *_: pauses.append(1) or 1.0)
    async with Node(Notes, data_dir=tmp_path) as node:
        node.raft._driver.snapshots.last_seconds = 3.0
        await node.call(Notes.add, "a")
        await until(lambda: pauses, "a time is chosen")
        began = asyncio.get_running_loop().time()
        await until(lambda: asyncio.get_running_loop().time() > began + 0.1, "three times the age")
        assert snapshot_index(node) == 0


async def empty(nodes, number, tmp_path, machine):
    directory = nodes.running[number]._runner.settings.data_dir
    assert directory.is_relative_to(tmp_path)
    await nodes.stop(number)
    shutil.rmtree(directory)
    return await nodes.start(number, machine)


@pytest.mark.wide
@pytest.mark.parametrize("has_older", [False, True], ids=["first", "behind an older one"])
async def test_an_emptied_member_gets_a_snapshot_that_was_taken_for_it(tmp_path, has_older):
    async with TypedNodes(tmp_path, release()) as nodes:
        await call(nodes.running[0], "order", "small", 3)
        leader = nodes.running[nodes.leader]
        if has_older:
            await leader.raft.snapshot()
        await call(leader, "order", "large", 20)
        for _ in range(2):  # the second time, the log no longer begins with its first entry
            node = await empty(nodes, (nodes.leader + 1) % 3, tmp_path, release(9))
            assert await orders(node) == await orders(leader)
            assert "large" in await orders(node)
            await until(lambda node=node: not node.joining, "it has joined")
            await nodes.stop(number := (nodes.leader + 1) % 3)
            await nodes.start(number)
            await call(leader, "order", f"larger{_}", 30)


@pytest.mark.wide
async def test_no_further_snapshots_are_taken_for_a_member_that_is_down(tmp_path, caplog):
    async with TypedNodes(tmp_path, release()) as nodes:
        await call(nodes.running[0], "order", "first", 1)
        leader, number = nodes.running[nodes.leader], (nodes.leader + 1) % 3
        await nodes.stop(number)
        address = nodes._listeners[number].getsockname()
        nodes._listeners[number].close()  # connections are refused at once
        for count in range(3):
            await call(leader, "order", f"missed{count}", 1)
        await leader.raft._driver.snapshots.compact(
            (await leader.raft.snapshot()).index, at_least=leader.raft.applied_index
        )
        await until(lambda: "No snapshot could be sent" in caplog.text, "a failed transfer")
        taken = snapshot_index(leader)
        for count in range(10):
            await call(leader, "order", str(count), 1)
            await asyncio.sleep(0.2)
        assert snapshot_index(leader) == taken
        nodes._listeners[number] = socket.create_server(address)
        assert await orders(await nodes.start(number)) == await orders(leader)


@pytest.mark.wide
async def test_a_release_with_oldest_starts_on_a_new_disk(tmp_path, monkeypatch):
    compare_often(monkeypatch)
    async with TypedNodes[Any](tmp_path, Notes) as nodes:
        await nodes.running[0].call(Notes.add, "a")
        for machine in (MoreNotes, OnlyMoreNotes):
            for number in range(3):
                await nodes.stop(number)
                await (await nodes.start(number, machine)).read()
            copies = [node._typed.fsm for node in nodes.running.values()]
            await until(lambda copies=copies: not any(one.rules.differ for one in copies), "active")
        node = await empty(nodes, (nodes.leader + 1) % 3, tmp_path, OnlyMoreNotes)
        assert (await node.read()).notes == ["a"]


@pytest.mark.wide
async def test_a_new_member_gets_the_log_with_a_warning_if_no_snapshot_can_be_taken(
    tmp_path, caplog
):
    async with TypedNodes(tmp_path, Notes) as nodes:
        await nodes.running[0].call(Notes.add_set)
        node = await empty(nodes, (nodes.leader + 1) % 3, tmp_path, Notes)
        assert (await node.read()).notes == [{1}]
        assert f"No snapshot can be taken for {node.id}" in caplog.text
