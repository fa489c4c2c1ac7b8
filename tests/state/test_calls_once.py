"""A repetition of `call_once` always tells a refusal from a success, also when space is short."""

import pytest

from rafthttp import (
    CommandError,
    Node,
    OverloadedError,
    RequestReusedError,
    ResultUnavailableError,
    StateMachine,
    command,
)
from rafthttp.state.sessions import table
from rafthttp.state.sessions.answers import encode_outcome
from rafthttp.state.sessions.envelope import SessionRequest, numbered, once, opening


class Shop(StateMachine):
    calls: int

    @command
    def refuse(self, size: int) -> None:
        self.calls += 1
        raise ValueError("r" * size)

    @command
    def buy(self, size: int) -> str:
        self.calls += 1
        return "r" * size


@pytest.mark.slow
async def test_a_refusal_is_kept_as_long_as_its_key_and_a_dropped_result_says_success(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(table, "KEYS_SIZE_BYTES_MAX", 20_000)

    async def repeat(node):
        with pytest.raises(ValueError, match="r" * 1000):
            await node.call_once("refused", Shop.refuse, 1000)
        with pytest.raises(ResultUnavailableError, match="has succeeded once"):
            await node.call_once("0", Shop.buy, 1000)
        assert await node.call_once("small", Shop.buy, 50) == "r" * 50

    async def fill(node):
        for number in range(100):
            await node.call_once(str(number), Shop.buy, 1000)

    async with Node(Shop, data_dir=tmp_path) as node:
        with pytest.raises(ValueError, match="r" * 1000):
            await node.call_once("refused", Shop.refuse, 1000)
        await node.call_once("small", Shop.buy, 50)
        with pytest.raises(OverloadedError):
            await fill(node)
        calls = node.state.calls
        await repeat(node)
        await node.raft.snapshot()
    async with Node(Shop, data_dir=tmp_path) as node:
        await repeat(node)
        assert node.state.calls == calls


@pytest.mark.usefixtures("both_modes")
async def test_answers_that_are_too_large_to_keep_still_say_what_happened():
    async with Node(Shop) as node:
        assert len(await node.call_once("bought", Shop.buy, 20_000)) == 20_000
        with pytest.raises(ResultUnavailableError):
            await node.call_once("bought", Shop.buy, 20_000)
        with pytest.raises(ValueError, match="r" * 20_000):
            await node.call_once("refused", Shop.refuse, 20_000)
        with pytest.raises(CommandError, match=r"ValueError: .*has raised this") as raised:
            await node.call_once("refused", Shop.refuse, 20_000)
        assert type(raised.value) is CommandError
        assert node.state.calls == 2


@pytest.mark.usefixtures("both_modes")
async def test_arguments_that_format_1_cannot_write_are_compared_too():
    async with Node(Shop) as node:
        with pytest.raises(OverflowError):
            await node.call_once("key", Shop.buy, 1 << 70)
        with pytest.raises(OverflowError):
            await node.call_once("key", Shop.buy, size=1 << 70)
        with pytest.raises(RequestReusedError):
            await node.call_once("key", Shop.buy, 1 << 71)


async def test_a_refusal_that_had_to_be_dropped_is_still_no_success(monkeypatch):
    monkeypatch.setattr(table, "KEYS_SIZE_BYTES_MAX", 20_000)
    async with Node(Shop) as node:
        for number in range(10):
            with pytest.raises(ValueError, match="rrr"):
                await node.call_once(str(number), Shop.refuse, 5000)
        with pytest.raises(CommandError, match="has raised an exception once") as raised:
            await node.call_once("0", Shop.refuse, 5000)
        assert type(raised.value) is CommandError


def test_the_length_of_an_answer_does_not_decide_which_requests_are_applied(monkeypatch):
    """Equal copies write an answer with different lengths if they share different objects."""
    for limit in ("KEYS", "SESSION", "SESSION_ANSWERS", "SESSIONS"):
        monkeypatch.setattr(table, f"{limit}_SIZE_BYTES_MAX", 20_000)

    def applied(size):
        known, session, count = table.SessionTable(), bytes(16), 0
        known.decide(opening(session), 1)
        for number in range(300):
            request = SessionRequest(session, number, 0)
            for data in (once(str(number), None, b""), numbered(request, None, b"")):
                if isinstance(place := known.decide(data, 1), table.AnswerSlot):
                    known.remember(place, encode_outcome(bytes(size), is_refusal=number % 2 == 0))
                    count += 1
        kept = [key.answer for key in known.keys.values()], known.sessions[session].answers.values()
        assert all(sum(map(len, answers)) < 25_000 for answers in kept)
        return count

    assert applied(5) == applied(30) == applied(3000) < 600
