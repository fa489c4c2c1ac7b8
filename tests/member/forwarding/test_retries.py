"""When a call is repeated, and whether its outcome is definite in the end."""

import asyncio

import pytest

from rafthttp import (
    Outcome,
    OverloadedError,
    RaftError,
    SessionExpiredError,
    ShutdownError,
    TimedOutError,
)
from rafthttp.member.forwarding.retries import Retries
from rafthttp.raft import LeadershipLostError
from rafthttp.raft.errors import UnknownLeaderError
from rafthttp.state.sessions.attempts import Effect

UNKNOWN = LeadershipLostError("leadership was lost")
DEFINITE = UnknownLeaderError("no leader is known")


class Script:
    """Returns or raises one result after the other, and then the last one again and again."""

    def __init__(self, *results: object) -> None:
        self.results = list(results)
        self.calls = 0

    async def __call__(self, remaining: float) -> object:
        assert remaining > 0
        self.calls += 1
        result = self.results.pop(0) if len(self.results) > 1 else self.results[0]
        if isinstance(result, Exception):
            raise result
        return result


async def _no_change() -> None:
    await asyncio.Event().wait()


async def tried(
    script: Script, timeout: float = 5.0, *, ended: bool = False, effect: Effect = Effect.EACH_TIME
) -> object:
    return await Retries(lambda: ended, _no_change).run(script, timeout, effect)


async def test_a_call_is_repeated_after_a_definite_refusal() -> None:
    script = Script(DEFINITE, DEFINITE, "done")
    assert await tried(script) == "done"
    assert script.calls == 3


async def test_a_call_is_repeated_after_an_unknown_outcome_only_if_that_is_safe() -> None:
    with pytest.raises(LeadershipLostError):
        await tried(Script(UNKNOWN, "done"))
    assert await tried(Script(UNKNOWN, "done"), effect=Effect.HARMLESS) == "done"
    assert await tried(Script(UNKNOWN, DEFINITE, "done"), effect=Effect.ONCE) == "done"


@pytest.mark.parametrize(
    ("effect", "outcome"),
    [(Effect.HARMLESS, Outcome.DEFINITE), (Effect.ONCE, Outcome.UNKNOWN)],
)
async def test_an_unknown_outcome_stays_unknown_until_the_deadline(
    effect: Effect, outcome: Outcome
) -> None:
    with pytest.raises(TimedOutError, match=r"not done within 0\.3 s: no leader") as caught:
        await tried(Script(UNKNOWN, DEFINITE), 0.3, effect=effect)
    assert caught.value.outcome is outcome


async def test_there_is_no_attempt_without_time_for_an_answer() -> None:
    """Its command would be sent, and a definite refusal would end as unknown."""

    async def once(remaining: float) -> None:
        raise DEFINITE if remaining > 0.001 else UNKNOWN

    with pytest.raises(TimedOutError, match="no leader is known") as caught:
        await Retries(lambda: False, _no_change).run(once, 0.05, Effect.EACH_TIME)
    assert caught.value.outcome is Outcome.DEFINITE


@pytest.mark.parametrize("last", [OverloadedError("full"), SessionExpiredError("gone")])
async def test_a_final_refusal_does_not_make_an_earlier_unknown_outcome_definite(
    last: RaftError,
) -> None:
    with pytest.raises(type(last), match="another attempt may have been applied") as caught:
        await tried(Script(UNKNOWN, last), effect=Effect.ONCE)
    assert caught.value.outcome is Outcome.UNKNOWN
    with pytest.raises(type(last)) as caught:
        await tried(Script(DEFINITE, last), effect=Effect.ONCE)
    assert caught.value is last


async def test_a_call_is_not_repeated_once_the_server_has_stopped() -> None:
    for first in (UNKNOWN, ShutdownError("stopped")):
        script = Script(first)
        with pytest.raises(type(first)):
            await tried(script, ended=True, effect=Effect.ONCE)
        assert script.calls == 1


@pytest.mark.parametrize(("error", "outcome"), [(DEFINITE, "DEFINITE"), (UNKNOWN, "UNKNOWN")])
async def test_a_call_that_the_servers_failure_ends_names_that_failure(
    error: RaftError, outcome: str
) -> None:
    retries = Retries(lambda: True, _no_change, lambda: ValueError("an unreadable entry"))
    with pytest.raises(ShutdownError, match="an unreadable entry") as raised:
        await retries.run(Script(error), 5.0, effect=Effect.ONCE)
    assert raised.value.outcome is Outcome[outcome]
