"""The member's answers to clients: stale queries, checks of arguments, and limits."""

import asyncio
import shutil
import threading
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass

import msgspec
import pytest

from harness.servers.streaming_clients import Tally
from harness.servers.typed_nodes import TypedNodes
from harness.waiting import until
from rafthttp import (
    CommandError,
    EntryTooLargeError,
    Node,
    Outcome,
    ShutdownError,
    StateMachine,
    TimedOutError,
    VersionError,
    query,
)
from rafthttp.http import ForwardRequest, Principal
from rafthttp.http.headers import Headers
from rafthttp.member.copies.snapshot_times import SnapshotTimes
from rafthttp.member.forwarding.format import decode_answers
from rafthttp.member.operations import client_methods
from rafthttp.member.operations.client_format import Invoke
from rafthttp.raft.raft import Raft, reads_of
from rafthttp.raft.reading import Reads
from rafthttp.raft.types import LogPosition
from rafthttp.state.encoding import results
from rafthttp.state.encoding.callers import caller_id, describe_caller
from rafthttp.state.encoding.methods import PLAIN
from rafthttp.state.marks.caller_class import CallerClass
from rafthttp.state.replica.fsm import TypedFSM


@dataclass
class Total:
    value: int


class Counter(Tally):
    @query
    def total(self) -> Total:
        return Total(self.value)

    @query
    def scaled(self, factor: float, among: list[int] | None = None) -> str:
        return repr((factor, among))


def earlier_counter():
    @dataclass
    class Total:
        pass

    class Counter(StateMachine):
        value: int

        @query
        def total(self) -> Total: ...

    return Counter, Total


def send(node, name, given=None, *, machine=Counter, seconds=30.0, key=None, is_stale=False):
    """Pass a request to a member; `given` is a dictionary of arguments, or their bytes."""
    definition = machine._define()
    description = describe_caller(definition, machine)
    if not isinstance(given, bytes):
        given = definition.methods[name].write(given or {}, definition.whole_table)
    asked = Invoke(
        name, given, key, b"", machine.__name__, caller_id(description), description, is_stale
    )
    body = msgspec.msgpack.encode((seconds, asked))
    return node.handler.forward(ForwardRequest("call", Headers(()), body, Principal("a"), "a"))


async def ends_at_once(call):
    """Return whether a call ends in the event-loop iteration in which it began."""
    has_waited = asyncio.Event()
    asyncio.get_running_loop().call_soon(has_waited.set)
    await call
    return not has_waited.is_set()


async def ask(node, name, given=None, *, machine=Counter, **options):
    response = await send(node, name, given, machine=machine, **options)
    (answer,) = decode_answers(response.body, 1)
    if isinstance(answer, Exception):
        raise answer
    definition = machine._define()
    return results.decode_result(definition.methods[name], definition.whole_table, answer)


@pytest.mark.slow
async def test_a_stale_query_is_answered_at_once_also_without_a_quorum(tmp_path) -> None:
    async with TypedNodes(tmp_path, Counter, 2) as nodes:
        follower = nodes.running[1 - nodes.leader]
        await nodes.running[nodes.leader].call(Counter.add)
        await until(lambda: follower.state.value == 1)
        await nodes.stop(nodes.leader)
        assert await ends_at_once(send(follower, "total", is_stale=True))
        assert await ask(follower, "total", is_stale=True) == Total(1)
        with pytest.raises(TimedOutError):
            await ask(follower, "total", seconds=0.05)


@pytest.mark.slow
async def test_a_command_cannot_be_stale(tmp_path) -> None:
    async with TypedNodes(tmp_path, Counter, 1) as nodes:
        node = nodes.running[0]
        await node.call(Counter.add)
        assert (await send(node, "add", key="k", is_stale=True)).status == 400
        with pytest.raises(Exception, match="has no query 'add'"):
            await ask(node, "add", is_stale=True)
        assert (await node.read()).value == 1


@pytest.mark.wide
@pytest.mark.parametrize("has_lost_its_disk", [False, True])
async def test_a_member_that_has_not_caught_up_answers_no_stale_query(
    tmp_path, monkeypatch, has_lost_its_disk
) -> None:
    # A new member gets the log, as it does if no snapshot can be taken.
    monkeypatch.setattr(SnapshotTimes, "_needs_fresh_snapshot", lambda _: False)
    async with TypedNodes(tmp_path, Counter) as nodes:
        number = (nodes.leader + 1) % 3
        await nodes.running[number].call(Counter.add)
        index = await nodes.running[number].read_index()
        await nodes.running[number].call(Counter.add)
        await nodes.running[number].read()
        data_dir = nodes.running[number]._runner.settings.data_dir
        await nodes.stop(number)
        if has_lost_its_disk:
            shutil.rmtree(data_dir)
        start = Raft.start

        async def start_without_applying(*args, **kwargs):
            raft = await start(*args, **kwargs)
            await raft._driver.applier.hold()
            return raft

        monkeypatch.setattr(Raft, "start", start_without_applying)
        node = await nodes.start(number)
        applier = node.raft._driver.applier
        await until(lambda: node.is_member and not node.joining and node.raft.commit_index > index)
        applier._target = index
        applier.release()
        await until(lambda: applier.applied >= index)
        await applier.hold()
        with suppress(TimedOutError):  # it has the whole state only if a commit came just then
            assert await ask(node, "total", seconds=0.1, is_stale=True) == Total(2)
        applier.release()
        applier.advance(node.raft.commit_index)
        assert await ask(node, "total", is_stale=True) == Total(2)


async def test_no_stale_query_runs_while_the_state_is_behind_an_earlier_answer() -> None:
    """That is so after a failed restore, which goes back to the last snapshot."""
    async with lone_node() as node:
        assert await ask(node, "total", is_stale=True) == Total(0)
        reads, applier = reads_of(node.raft), node.raft._driver.applier
        applier.applied -= 1
        is_allowed = reads.allows_stale_read()
        applier.applied += 1
        assert (is_allowed, reads.allows_stale_read()) == (False, True)


@pytest.mark.wide
async def test_a_member_that_has_left_refuses_a_stale_query(tmp_path) -> None:
    async with TypedNodes(tmp_path, Counter, 2) as nodes:
        node = nodes.running[1 - nodes.leader]
        assert await ask(node, "total", is_stale=True) == Total(0)
        await node.leave()
        with pytest.raises(ShutdownError, match="left its cluster"):
            await ask(node, "total", is_stale=True)


async def test_a_member_that_has_failed_refuses_a_stale_query(tmp_path) -> None:
    async with TypedNodes(tmp_path, Counter, 1) as nodes:
        node = nodes.running[0]
        assert await ask(node, "total", is_stale=True) == Total(0)
        await node.raft._begin_shutdown(OSError("the disk is full"))
        with pytest.raises(ShutdownError, match="the disk is full"):
            await ask(node, "total", is_stale=True)


@pytest.mark.wide
async def test_a_member_whose_disk_has_failed_refuses_a_stale_query_at_once(tmp_path) -> None:
    async with TypedNodes(tmp_path, Counter) as nodes:
        leader, failing = nodes.running[nodes.leader], nodes.running[(nodes.leader + 1) % 3]
        assert await ask(failing, "total", is_stale=True) == Total(0)
        failing.raft._driver.on_write_failed(0, OSError("the disk is full"))
        await leader.call(Counter.add)
        assert await ends_at_once(send(failing, "total", is_stale=True))
        with pytest.raises(ShutdownError, match="must be started again: the disk is full"):
            await ask(failing, "total", is_stale=True)


async def test_a_member_that_lost_its_disk_first_applies_what_was_committed_at_its_return(
    monkeypatch,
) -> None:
    """Its log may end at an old configuration of which it was a member, too."""
    async with lone_node() as node:
        driver = node.raft._driver
        term, applied = driver.core.term, driver.applier.applied
        for returned_at, is_allowed in ((applied + 1, False), (applied, True)):
            monkeypatch.setattr(driver.core._server, "votes_from", LogPosition(term, returned_at))
            assert Reads(driver, node.raft._calls, None).allows_stale_read() is is_allowed


@pytest.mark.wide
async def test_a_stale_query_says_why_it_needs_a_leader_after_a_restart(tmp_path) -> None:
    async with TypedNodes(tmp_path, Counter, 2) as nodes:
        number = nodes.leader
        await nodes.running[number].call(Counter.add)
        await nodes.stop(1 - number)
        await nodes.stop(number)
        node = await nodes.start(number)
        reads_of(node.raft)._stored_index += 1  # an entry that may have been committed
        with pytest.raises(TimedOutError, match="has not caught up since its start") as raised:
            await ask(node, "total", seconds=0.05, is_stale=True)
        assert raised.value.outcome is Outcome.DEFINITE


@pytest.mark.slow
async def test_no_stale_query_runs_while_a_snapshot_replaces_the_state(
    tmp_path, monkeypatch
) -> None:
    entered, released, restore = threading.Event(), threading.Event(), TypedFSM.restore

    def restore_slowly(fsm, source):
        entered.set()
        assert released.wait(30)
        restore(fsm, source)

    async with TypedNodes(tmp_path, Counter, 1) as nodes:
        node = nodes.running[0]
        await node.call(Counter.add)
        meta = await node.raft.snapshot()
        await node.call(Counter.add)
        assert await ask(node, "total", is_stale=True) == Total(2)
        monkeypatch.setattr(TypedFSM, "restore", restore_slowly)
        with node.raft._driver.snapshots.store.open(meta.id)[1] as source:
            restoring = asyncio.create_task(node.raft.restore(meta, source))
            try:
                await until(entered.is_set)
                with pytest.raises(TimedOutError):
                    await ask(node, "total", seconds=0.05, is_stale=True)
            finally:
                released.set()
                await restoring
        assert await ask(node, "total", is_stale=True) == Total(1)


@asynccontextmanager
async def lone_node():
    async with Node(Counter) as node:
        await node.call(Counter.get)
        yield node


@pytest.mark.parametrize("is_stale", [False, True])
async def test_the_arguments_of_a_query_are_checked_and_converted(is_stale) -> None:
    def scaled(**given):
        return ask(node, "scaled", PLAIN + msgspec.msgpack.encode(given), is_stale=is_stale)

    async with lone_node() as node:
        assert await scaled(factor=1.5) == "(1.5, None)"
        assert await scaled(among=[1], factor=2.0) == "(2.0, [1])"
        assert await scaled(factor=2) == await node.call(Counter.scaled, 2)
        for wrong in (
            {},
            {"factor": "a"},
            {"factor": 1.0, "a": 1},
            {"factor": 1.0, "among": ["a"]},
        ):
            with pytest.raises(VersionError, match=r"Counter\.scaled"):
                await scaled(**wrong)
        for damaged in (b"", PLAIN, PLAIN + b"\x01", PLAIN + b"\x91\x01", PLAIN + b"\x81\x01\x01"):
            with pytest.raises(VersionError, match=r"Counter\.scaled"):
                await ask(node, "scaled", damaged, is_stale=is_stale)


async def test_an_answer_is_translated_only_for_a_client_with_other_classes() -> None:
    earlier, earlier_total = earlier_counter()
    async with lone_node() as node:
        assert vars(await ask(node, "total", machine=earlier)) == vars(earlier_total())
        method = Counter._define().methods["total"]
        answer = results.encode_result(method, method.table, Total(1))
        same = CallerClass(Counter._define(), describe_caller(Counter._define(), Counter))
        assert same.answer(method, method.table, answer) is answer


@pytest.mark.slow
async def test_an_answer_or_a_command_that_is_too_large_is_named(monkeypatch) -> None:
    monkeypatch.setattr(client_methods, "_ANSWER_SIZE_BYTES_MAX", 100)
    async with lone_node() as node:
        for is_stale in (False, True):
            with pytest.raises(CommandError, match=r"echo\(\) has an answer of 204 bytes.* 100 "):
                await ask(node, "echo", {"data": bytes(200)}, is_stale=is_stale)
        with pytest.raises(
            CommandError, match=r"add_and_return\(\) was applied, but it has an answer of 204"
        ):
            await ask(node, "add_and_return", {"size": 200}, key="a")
        with pytest.raises(EntryTooLargeError, match="raise entry_size_bytes_max"):
            await ask(node, "add", {"padding": bytes(16 << 20)}, key="b")


@pytest.mark.wide
@pytest.mark.parametrize(("size", "needs_rounds"), [(3, False), (5, True)])
async def test_a_followers_query_needs_a_round_only_if_it_and_the_leader_are_no_quorum(
    tmp_path, monkeypatch, size, needs_rounds
) -> None:
    async with TypedNodes(tmp_path, Counter, size) as nodes:
        leader, follower = nodes.running[nodes.leader], nodes.running[(nodes.leader + 1) % size]
        await follower.call(Counter.get)
        rounds, confirm = [], leader.raft.confirm_read_index
        monkeypatch.setattr(
            leader.raft, "confirm_read_index", lambda **how: rounds.append(1) or confirm(**how)
        )
        for value in range(1, 11):
            await leader.call(Counter.add)
            assert await ask(follower, "total") == Total(value)
        assert len(rounds) >= 10 if needs_rounds else not rounds
