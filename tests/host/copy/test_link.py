"""An ASGI worker's calls reach its member, once, and their errors tell the truth."""

import asyncio
from pathlib import Path

import pytest

from harness.state.linked_copies import LinkedHost
from harness.waiting import until
from rafthttp import (
    CommandError,
    Config,
    EntryTooLargeError,
    Node,
    Outcome,
    OverloadedError,
    ShutdownError,
    StateMachine,
    TimedOutError,
    VersionError,
    command,
)
from rafthttp.host.protocol import questions
from rafthttp.member.forwarding.format import ForwardRefusedError
from rafthttp.node.member_process import feed


class Seats(StateMachine):
    taken: list[str]

    @command
    def book(self, seat: str) -> int:
        if not seat:
            raise ValueError("no seat")
        self.taken.append(seat)
        return len(self.taken)


class Tables(StateMachine):
    count: int

    @command
    def lay(self) -> None:
        self.count += 1


@pytest.mark.slow
async def test_the_copy_has_a_command_when_its_call_returns() -> None:
    async with LinkedHost() as host:
        await host.start(Node(Seats))
        first, second = await host.add(Seats), await host.add(Seats)
        for count in range(1, 50):
            assert await first.call(Seats.book, "a") == len(first.state.taken) == count
            assert len((await second.read()).taken) == count
        with pytest.raises(ValueError, match="no seat"):
            await first.call(Seats.book, "")
        assert first.link.requests.commands == 50


async def test_a_result_that_is_too_large_is_not_sent(monkeypatch) -> None:
    async with LinkedHost() as host:
        node = await host.start(Node(Seats))
        copy = await host.add(Seats)
        await copy.call(Seats.book, "a")
        monkeypatch.setattr(feed, "ANSWER_SIZE_BYTES_MAX", 0)
        with pytest.raises(CommandError, match="was applied, but its result has"):
            await copy.call(Seats.book, "b")
        assert node.state.taken == ["a", "b"]


async def test_a_refusal_of_the_leader_is_not_tried_again(monkeypatch) -> None:
    attempts = []

    async def refuse(envelope: bytes, timeout: float) -> None:
        attempts.append(envelope)
        raise ForwardRefusedError("the leader answered 401")

    async with LinkedHost() as host:
        node = await host.start(Node(Seats))
        copy = await host.add(Seats)
        await copy.call(Seats.book, "a")
        monkeypatch.setattr(node._runner.running.requests, "attempt", refuse)
        with pytest.raises(ForwardRefusedError, match="401"):
            await copy.call(Seats.book, "b")
        assert len(attempts) == 1


@pytest.mark.slow
async def test_calls_of_one_iteration_get_their_own_answers() -> None:
    async with LinkedHost() as host:
        await host.start(Node(Seats))
        copy = await host.add(Seats)
        calls = [copy.call(Seats.book, str(n)) if n % 3 else copy.read() for n in range(600)]
        for n, result in enumerate(await asyncio.gather(*calls)):
            assert copy.state.taken[result - 1] == str(n) if n % 3 else result is copy.state


async def test_a_worker_that_asks_for_nothing_follows_the_changes() -> None:
    async with LinkedHost() as host:
        node = await host.start(Node(Seats))
        copy = await host.add(Seats)
        await node.call(Seats.book, "a")
        await until(lambda: copy.state.taken == ["a"])


@pytest.mark.slow
async def test_a_command_whose_answer_is_lost_with_the_member_is_applied_once(
    tmp_path: Path,
) -> None:
    async with LinkedHost() as host:
        node = await host.start(Node(Seats, data_dir=tmp_path))
        copy = await host.add(Seats)
        await copy.call(Seats.book, "a")
        assert copy.link._calls is not None
        copy.link._calls.answered = lambda answers: None
        lost = asyncio.create_task(copy.call(Seats.book, "b"))
        await until(lambda: "b" in node.state.taken)
        await host.kill()
        waiting = asyncio.gather(copy.call(Seats.book, "c"), copy.read())
        await host.start(Node(Seats, data_dir=tmp_path))
        assert (await lost, (await waiting)[0]) == (2, 3)
        assert (await copy.read()).taken == ["a", "b", "c"]


async def test_without_a_member_only_a_command_that_was_sent_is_unknown() -> None:
    async with LinkedHost() as host:
        await host.start(Node(Seats))
        copy = await host.add(Seats)
        await copy.call(Seats.book, "a")
        copy.pause()
        sent = asyncio.gather(
            copy.call(Seats.book, "b", timeout=0.2), copy.read(0.2), return_exceptions=True
        )
        await asyncio.sleep(0)
        await host.kill()
        copy.resume()
        await until(lambda: not copy.link.is_attached)
        host.failure = "its import failed"
        for call in (
            copy.call(Seats.book, "c", timeout=0.05),
            copy.read(0.05),
            copy.link.call(questions.REPORT, b"", 0.05),
        ):
            with pytest.raises(TimedOutError, match="cannot start: its import failed") as raised:
                await call
            assert raised.value.outcome is Outcome.DEFINITE
        outcomes = [getattr(error, "outcome", None) for error in await sent]
        assert outcomes == [Outcome.UNKNOWN, Outcome.DEFINITE]


async def test_a_member_that_does_not_answer_ends_calls_at_their_timeout() -> None:
    async with LinkedHost() as host:
        await host.start(Node(Seats))
        copy = await host.add(Seats, Config(pending_applies_max=2))
        await copy.call(Seats.book, "a")
        copy.pause()
        errors = await asyncio.gather(
            copy.call(Seats.book, "b", timeout=0.05),
            copy.read(0.05),
            copy.call(Seats.book, "c", timeout=0.05),
            return_exceptions=True,
        )
        assert [(type(error), getattr(error, "outcome", None)) for error in errors] == [
            (TimedOutError, Outcome.UNKNOWN),
            (TimedOutError, Outcome.DEFINITE),
            (OverloadedError, Outcome.DEFINITE),
        ]
        copy.resume()
        await copy.call(Seats.book, "d")
        assert "c" not in copy.state.taken


async def test_the_size_of_commands_is_bounded() -> None:
    async with LinkedHost() as host:
        await host.start(Node(Seats))
        copy = await host.add(Seats, Config(entry_size_bytes_max=9000, pending_bytes_max=9000))
        await copy.call(Seats.book, "a")
        calls = [copy.call(Seats.book, "x" * size) for size in (9000, 5000, 5000)]
        results = await asyncio.gather(*calls, return_exceptions=True)
        assert list(map(type, results)) == [EntryTooLargeError, int, OverloadedError]


@pytest.mark.slow
async def test_a_command_waits_for_a_new_member_that_starts_empty() -> None:
    async with LinkedHost() as host:
        await host.start(Node(Seats))
        copy = await host.add(Seats)
        await copy.call(Seats.book, "forgotten")
        await host.kill()
        await until(lambda: not copy.link.is_attached)
        waiting = asyncio.create_task(copy.call(Seats.book, "a"))
        await host.start(Node(Seats))
        assert await waiting == 1
        assert copy.state.taken == ["a"]
        await host.assert_equal(copy)


@pytest.mark.slow
async def test_a_waiting_command_does_not_stop_a_member_of_another_program() -> None:
    async with LinkedHost() as host:
        await host.start(Node(Seats))
        copy = await host.add(Seats)
        await copy.call(Seats.book, "a")
        await host.kill()
        await until(lambda: not copy.link.is_attached)
        waiting = asyncio.create_task(copy.link.requests.apply(_entry(copy), None, "key", None))
        node = Node(Tables)
        await node.start()
        await node.call(Tables.lay)
        await host.start(node)
        with pytest.raises((ShutdownError, VersionError)) as raised:
            await waiting
        assert getattr(raised.value, "outcome", None) is Outcome.DEFINITE
        await node.call(Tables.lay)
        assert node.raft.failure is None


def _entry(copy) -> bytes:
    return bytes(copy.typed.fsm.encode(Seats.book, ("b",), {})[1])


async def test_the_status_is_there_when_the_link_is_open_and_calls_are_answered() -> None:
    async with LinkedHost() as host:
        node = await host.start(Node(Seats))
        copy = await host.add(Seats)
        assert questions.decode(copy.link.status, questions.MemberStatus).id == node.id
        await until(lambda: questions.decode(copy.link.status, questions.MemberStatus).leader)
        answer = await copy.link.call("job_names", questions.encode(questions.WorkerQuestion()))
        assert questions.decode(answer, questions.Reply).result() == []


@pytest.mark.parametrize("error", [OSError("the disk is gone"), None])
async def test_a_member_that_is_shut_down_refuses_at_once_and_lets_workers_start(
    error: OSError | None,
) -> None:
    async with LinkedHost() as host:
        node = await host.start(Node(Seats))
        first = await host.add(Seats)
        await first.call(Seats.book, "a")
        if error is None:  # as after its removal
            await node.raft.shutdown()
        else:
            node.raft._driver.fail(error)
        for copy in (first, await host.add(Seats)):
            with pytest.raises(ShutdownError, match=str(error or "shut down")) as raised:
                await copy.read()
            assert raised.value.outcome is Outcome.DEFINITE


async def test_closing_ends_the_calls_that_wait() -> None:
    async with LinkedHost() as host:
        await host.start(Node(Seats))
        copy = await host.add(Seats)
        await copy.call(Seats.book, "a")
        copy.pause()
        calls = asyncio.gather(copy.call(Seats.book, "b"), copy.read(), return_exceptions=True)
        await asyncio.sleep(0)
        await copy.link.close()
        assert [(type(error), getattr(error, "outcome", None)) for error in await calls] == [
            (ShutdownError, Outcome.UNKNOWN),
            (ShutdownError, Outcome.DEFINITE),
        ]
