"""`Node.changes`: what iterators get, where they go on, and when they end."""

import asyncio
import io
import sys
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing
from pathlib import Path

import httpx
import pytest

from harness.processes.program import Program
from harness.servers.ports import free_ports
from harness.servers.typed_nodes import Empty, TypedNodes
from harness.waiting import PROMPT_SECONDS_MAX, until
from rafthttp import Change, ConfigError, Node, ShutdownError, StateMachine, command
from rafthttp.state.replica import history


class Seats(StateMachine):
    taken: dict[str, str]

    @command
    def book(self, seat: str, *, user: str = "ann") -> None:
        if seat in self.taken:
            raise ValueError(f"{seat} is taken")
        self.taken[seat] = user


async def following(changes: AsyncIterator[Change], count: int) -> list[Change]:
    async with asyncio.timeout(PROMPT_SECONDS_MAX):
        return [await anext(changes) for _ in range(count)]


def booked(index: int, seat: str) -> Change:
    return Change(index, "book", {"seat": seat, "user": "ann"})


@pytest.mark.wide
@pytest.mark.usefixtures("both_modes")
async def test_an_iterator_resumes_on_another_member(tmp_path: Path) -> None:
    async with TypedNodes(tmp_path, Seats) as nodes:
        await nodes.running[0].call(Seats.book, "A1")
        async with aclosing(nodes.running[1].changes()) as changes:
            (first,) = await following(changes, 1)
            assert first.command is None
            assert nodes.running[1].state.taken == {"A1": "ann"}
            await nodes.running[0].call(Seats.book, "A2")
            with pytest.raises(ValueError, match="taken"):
                await nodes.running[0].call(Seats.book, "A2")
            await nodes.running[0].call(Seats.book, "A3")
            second, third = await following(changes, 2)
            assert [second, third] == [booked(second.index, "A2"), booked(third.index, "A3")]
        async with aclosing(nodes.running[2].changes(after=first.index)) as changes:
            assert await following(changes, 2) == [second, third]


@pytest.mark.usefixtures("both_modes")
async def test_an_index_that_is_too_old_or_foreign_begins_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(history, "COMMANDS_MAX", 3)
    async with Node(Seats) as node:
        for number in range(5):
            await node.call(Seats.book, str(number))
        for index in (1, 999):
            async with aclosing(node.changes(after=index)) as changes:
                assert (await following(changes, 1))[0].command is None


class NextSeats(Seats):
    version = 2
    oldest = 1
    prices: dict[str, int]


@pytest.mark.wide
async def test_the_snapshot_of_a_newer_leader_reaches_an_old_follower_and_its_iterator(
    tmp_path: Path,
) -> None:
    async with TypedNodes(tmp_path, Seats) as nodes:
        old = nodes.running[2]
        await old.call(Seats.book, "A1")
        for number in (0, 1):
            await nodes.stop(number)
            await (await nodes.start(number, NextSeats)).read()
        if nodes.leader == 2:
            await old.leadership_transfer()
        async with aclosing(old.changes()) as changes:
            await following(changes, 1)
            raft = nodes.running[nodes.leader].raft
            meta = await raft.snapshot()
            await old.call(Seats.book, "A2")
            await following(changes, 1)
            state = tmp_path / raft.id / "snapshots" / meta.id / "state.bin"
            # After a restore, the leader sends its snapshot to every follower.
            await raft.restore(meta, io.BytesIO(state.read_bytes()))
            assert (await following(changes, 1))[0].command is None
            await old.call(Seats.book, "A3")
            assert (await following(changes, 1))[0].arguments["seat"] == "A3"
            assert vars(old.state) == {"taken": {"A1": "ann", "A3": "ann"}}


@pytest.mark.slow
async def test_a_restored_snapshot_begins_again() -> None:
    async with Node(Seats) as node, Node(Seats) as other:
        for seat in ("A1", "A2"):
            await other.call(Seats.book, seat)
        snapshot = io.BytesIO()
        other._given.fsm.inner.snapshot().persist(snapshot)
        snapshot.seek(0)
        async with aclosing(node.changes()) as changes:
            await following(changes, 1)
            waiting = asyncio.create_task(following(changes, 1))
            await asyncio.sleep(0)
            await asyncio.to_thread(node._given.fsm.inner.restore, snapshot)
            assert (await waiting)[0].command is None
            assert list(node.state.taken) == ["A1", "A2"]


async def test_a_change_that_a_restore_has_undone_begins_again() -> None:
    async with Node(Seats) as node:
        await node.call(Seats.book, "A1")
        backup = io.BytesIO()
        node._given.fsm.inner.snapshot().persist(backup)
        await node.call(Seats.book, "A2")
        undone = node.raft.applied_index
        node._given.fsm.inner.restore(io.BytesIO(backup.getvalue()))
        await node.call(Seats.book, "A3")
        async with aclosing(node.changes(after=undone)) as changes:
            assert (await following(changes, 1))[0].command is None


async def test_large_commands_behind_small_ones_stay_within_the_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(history, "SIZE_BYTES_MAX", 2000)
    async with Node(Seats) as node:
        for seat in (*"abcdef", "x" * 1500, "y" * 1500):
            await node.call(Seats.book, seat)
        assert node._typed is not None
        assert len(node._typed.fsm.history.after(0)) == 1


@pytest.mark.usefixtures("both_modes")
async def test_iterators_end_with_the_node() -> None:
    async with Node(Seats) as node:
        changes = node.changes()
        await following(changes, 1)
        waiting = asyncio.create_task(_rest(changes))
        await asyncio.sleep(0)
    assert await waiting == []
    with pytest.raises(ShutdownError):
        await anext(node.changes())


async def _rest(changes: AsyncGenerator[Change]) -> list[Change]:
    return [change async for change in changes]


@pytest.mark.wide  # starts a process
async def test_the_live_page_shows_bookings_and_does_not_hold_up_a_stop() -> None:
    examples = Path(__file__).parents[2] / "examples"
    (port,) = free_ports(1)
    command = ["-m", "uvicorn", "--app-dir", str(examples), "--port", str(port), "live_seats:app"]
    server = Program([sys.executable, *command])
    lines: list[str] = []
    try:
        async with httpx.AsyncClient(
            base_url=f"http://127.0.0.1:{port}",
            timeout=60,
            transport=httpx.AsyncHTTPTransport(retries=8),  # until the server listens
        ) as client:

            async def watch() -> None:
                async with client.stream("GET", "/live") as response:
                    async for line in response.aiter_lines():
                        lines.append(line)  # noqa: PERF401 - the test reads it meanwhile

            watching = asyncio.create_task(watch())
            await until(lambda: "data: []" in lines, "the first event")
            assert "EventSource" in (await client.get("/")).text
            await client.post("/seats/A1?user=ada")
            await until(lambda: 'data: ["A1"]' in lines, "the booking")
            server.terminate()
            # By default uvicorn waits for open responses for ever.
            await asyncio.to_thread(server.wait, 30)
            await watching
    finally:
        server.close()


async def test_progress_without_a_pause_is_refused() -> None:
    async with Node(Empty) as node:
        with pytest.raises(ConfigError, match="progress is 0"):
            await anext(node.changes(progress=0))


@pytest.mark.slow
async def test_each_report_of_progress_comes_a_whole_pause_after_the_last() -> None:
    pause_seconds = 0.02
    clock = asyncio.get_running_loop().time
    async with Node(Empty) as node, aclosing(node.changes(progress=pause_seconds)) as changes:
        began = clock()
        found = await following(changes, 11)
        assert [change.command for change in found] == [None] + [""] * 10
        assert clock() - began >= 9 * pause_seconds


async def test_a_reader_goes_on_after_the_application_has_cancelled_its_task() -> None:
    def followers() -> list[asyncio.Task[object]]:
        return [one for one in asyncio.all_tasks() if one.get_name() == "follows changes"]

    async with Node(Seats) as node, aclosing(node.changes()) as changes:
        await following(changes, 1)
        reader = asyncio.create_task(following(changes, 1))
        await until(followers, "the reader waits")
        followers()[0].cancel()
        await node.call(Seats.book, "A1")
        assert [change.command for change in await reader] == ["book"]
