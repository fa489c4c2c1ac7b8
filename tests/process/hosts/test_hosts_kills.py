"""Random kills of workers and members lose no write, show no stale value, and share no lock.

The other tests show that each of these checks can fail.
"""

from collections.abc import Callable
from pathlib import Path

import pytest

from harness.histories.linearizability import NotLinearizableError
from harness.hosts import DJANGO, FASTAPI, Hosts, Reply, gunicorn, single, uvicorn
from harness.hosts.history import (
    HistoryError,
    check_holders,
    check_reads,
    check_statuses,
    check_writes,
)
from harness.hosts.host import NO_ANSWER, NOT_SENT
from harness.hosts.kills import kill_at_random
from harness.hosts.load import PUT, Call, Load
from harness.waiting import wait_until

MIXED = [gunicorn(), uvicorn(), gunicorn("-k", "gthread", "--threads", "4", app=DJANGO)]
ASGI = [uvicorn(), gunicorn(app=FASTAPI), uvicorn()]
WSGI = [gunicorn("--preload"), gunicorn("-k", "gevent"), gunicorn(app=DJANGO)]


def test_a_few_random_kills_break_no_promise(tmp_path: Path) -> None:
    with Hosts(tmp_path, MIXED) as hosts:
        seen = kill_at_random(hosts, 8, seed=1)
    assert min(seen["put: 200"], seen["get: 200"], seen["hold: 200"]) >= 3, seen


@pytest.mark.soak
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("seed", range(5))
def test_five_hundred_random_kills_break_no_promise(tmp_path: Path, seed: int) -> None:
    with Hosts(tmp_path, [MIXED, ASGI, WSGI][seed % 3]) as hosts:
        print(f"seed {seed}: {dict(sorted(kill_at_random(hosts, 100, seed).items()))}")


def fails(check: Callable[[], None], error: type[AssertionError], text: str) -> bool:
    try:
        check()
    except error as raised:
        return text in str(raised)
    return False


def test_the_checks_find_bugs_that_are_planted_in_an_application(tmp_path: Path) -> None:
    with Hosts(tmp_path, single(), size=1, starts=False) as hosts:
        (host,) = hosts
        host.edit("shared.py", "self.writes.append(value)", "self.writes += [value, value]")
        host.edit(
            "shared.py", "self.registers[key] = v", "self.registers[key] = self.get(key) or v"
        )
        host.edit("fastapi_app.py", 'lock("one"', "lock(str(time.monotonic())")
        hosts.start()
        with Load([host, host], with_locks=True, gives_way=False) as load:
            wait_until(
                lambda: fails(lambda: check_reads(load.calls[:]), NotLinearizableError, "register")
            )
            wait_until(hosts.holds_file.exists)
            notes = hosts.holds_file.read_text
            wait_until(lambda: fails(lambda: check_holders(notes()), HistoryError, "two holders"))
        with pytest.raises(HistoryError, match="applied 2 times"):
            check_writes(load.calls, host.read())


def put(status: int, text: str = "") -> list[Call]:
    return [Call("n1", PUT, "key", "a", Reply(status, text), 0.0, 1.0)]


@pytest.mark.gate
@pytest.mark.parametrize(
    ("calls", "ledger", "error"),
    [
        (put(200, "0"), [], "an acknowledged write is lost"),
        (put(200, "0"), ["b", "a"], "the answer of another one"),
        (put(504), ["a", "a"], "applied 2 times"),
        (put(503), ["a"], "after a definite failure"),
        (put(NOT_SENT), ["a"], "after a definite failure"),
    ],
)
def test_a_write_that_is_lost_repeated_or_refused_and_applied_is_found(calls, ledger, error):
    with pytest.raises(HistoryError, match=error):
        check_writes(calls, ledger)


@pytest.mark.gate
@pytest.mark.parametrize("status", [504, NO_ANSWER])
@pytest.mark.parametrize("ledger", [[], ["a"]])
def test_a_write_whose_outcome_is_unknown_may_be_applied_or_not(status, ledger):
    check_statuses(put(status))
    check_writes(put(status), ledger)


@pytest.mark.gate
def test_an_error_without_an_outcome_is_found() -> None:
    with pytest.raises(HistoryError, match="unexpected status"):
        check_statuses(put(500))


@pytest.mark.gate
@pytest.mark.parametrize("notes", ["1 5 a\n3 5 a\n2 6 b", "1 5 a\n2 5 b", "1 6 a\n2 5 b"])
def test_holders_that_overlap_or_whose_fence_does_not_rise_are_found(notes: str) -> None:
    check_holders("1 5 a\n3 6 b\n2 5 a")
    with pytest.raises(HistoryError, match="two holders"):
        check_holders(notes)
