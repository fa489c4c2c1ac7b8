"""How tests of coroutines run, which tests are slow, and how `pytest -n` distributes them.

A test that waits for something in an event loop is an `async def`. It runs in a loop of its own and
must leave neither tasks nor open sockets behind. It waits for conditions with
`harness.waiting.until`. An argument with a `loop_factory`, such as a `ServerKind`, makes the loop.

`make test` runs the tests that are not marked `slow`, and `make test-all` those that are. All tests
of the directories in `CLUSTERS` start clusters of real processes, and are marked here.

A busy machine can make a test of a duration fail. So a test marked `timing` is repeated after a
failed assertion, and the summary names it in a line that begins with RERUN. So is a test marked
`forks` whose child has stalled, which ADR 19 allows. No other test is repeated: a rare failure may
be a real race.

Each worker of `pytest -n` gets whole files. Those that take longest come first, so that no worker
is left alone with one at the end: the simulators, then the clusters.

On a slow machine, `.ci/run` lacks the time for all slow tests. It sets RAFTHTTP_BEGIN_UNTIL to a
Unix time. Those of `ALWAYS` come first and always run, and those of `NEXT` follow. No test outside
`ALWAYS` begins after that time, and the summary names each in a line that begins with NOT RUN.
"""

from __future__ import annotations

import asyncio
import functools
import gc
import inspect
import os
import signal
import sys
import time
from collections.abc import Coroutine, Generator
from pathlib import Path
from typing import Any, Final

import pytest

# For one `async def` test, so that its report shows which `await` did not return. `pytest-timeout`,
# whose limit is longer (pyproject.toml), ends all other tests.
ASYNC_TEST_SECONDS_MAX: Final = 120.0
# What asyncio itself begins, such as taking in an accepted connection, ends within milliseconds.
_TASKS_END_SECONDS: Final = 5.0
_TIMING_REPEATS_MAX: Final = 3
# A test that makes its child stall shortens this time.
_STALL: Final = "did nothing for 5 s"

CLUSTERS: Final = ("tests/process/", "tests/proxy/", "tests/interop/")

ALWAYS: Final = (
    *("tests/harness/", "tests/raft/core/"),  # they catch the planted bugs
    *("tests/release/test_data.py", "tests/release/test_surface.py"),
)
NEXT: Final = (
    *("tests/release/test_upgrade.py", "tests/process/test_hosts_upgrade_workers.py"),
    *("tests/process/test_member_", "tests/node/", "tests/state/", "tests/compat/"),
    *("tests/features/", "tests/cli/", "tests/client/", "tests/contrib/", "tests/kv/"),
)
_UNTIL: Final = "RAFTHTTP_BEGIN_UNTIL"
_NO_TIME: Final = "there was no time left for it"


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> None:
    """Let pytest run a test that is a coroutine function."""
    test = pyfuncitem.obj
    if inspect.iscoroutinefunction(test):

        @functools.wraps(test)
        def run(**arguments: Any) -> None:
            loops = (one.loop_factory for one in arguments.values() if hasattr(one, "loop_factory"))
            with asyncio.Runner(loop_factory=next(loops, None)) as runner:
                runner.run(_run_to_the_end(test(**arguments)))
            # Unclosed sockets and forgotten errors fail this test, and not a later one.
            gc.collect()

        pyfuncitem.obj = run


async def _run_to_the_end(test: Coroutine[Any, Any, None]) -> None:
    async with asyncio.timeout(ASYNC_TEST_SECONDS_MAX):
        await test
    if left := asyncio.all_tasks() - {asyncio.current_task()}:
        _, left = await asyncio.wait(left, timeout=_TASKS_END_SECONDS)
    assert not left, f"the test leaves tasks running: {left}"


def pytest_sessionstart() -> None:
    """Let the programs that tests start get the signals that a shell's `&` and nohup turn off."""
    if signal.getsignal(signal.SIGHUP) == signal.SIG_IGN:
        signal.signal(signal.SIGHUP, lambda *_: None)  # a program does not inherit a handler
    if signal.getsignal(signal.SIGINT) == signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    if signal.getsignal(signal.SIGQUIT) == signal.SIG_IGN:
        signal.signal(signal.SIGQUIT, signal.SIG_DFL)


def pytest_configure(config: pytest.Config) -> None:
    """Ignore a warning of Hypothesis on Python 3.14, which cannot see what `gc.freeze` hides."""
    config.addinivalue_line("filterwarnings", "ignore:It looks like `register_random` was passed")


def _freeze() -> None:
    """Make `gc.collect()` after a test fast: it passes over all that exists now."""
    gc.collect()
    gc.freeze()


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Import the tests without the garbage collector, which would find almost nothing."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.enable()


def pytest_collection_finish() -> None:
    _freeze()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Item, nextitem: pytest.Item | None) -> Generator[None]:
    """Freeze what the tests of a file have left: imported modules, caches and reports."""
    yield
    if nextitem is not None and nextitem.path != item.path:
        _freeze()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Make a skipped test a failure where RAFTHTTP_SKIP_NOTHING=1 (`.ci/run` sets it)."""
    report = yield
    is_excused = not report.skipped or _NO_TIME in report.longreprtext
    if not is_excused and os.environ.get("RAFTHTTP_SKIP_NOTHING") == "1":
        report.outcome = "failed"
        report.longrepr = f"must not be skipped: {report.longreprtext}"
    return report


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: Any) -> Generator[None]:
    """Name the stall of a child in the failure that it has caused. A member only logs it."""
    try:
        return (yield)
    except (Exception, pytest.fail.Exception) as error:
        caplog = item.funcargs.get("caplog") if item.get_closest_marker("forks") else None
        if caplog is not None and _STALL in caplog.text:
            raise AssertionError(f"a child {_STALL}") from error
        raise


def _may_be_left_out(item: pytest.Item) -> bool:
    return item.get_closest_marker("slow") is not None and not item.nodeid.startswith(ALWAYS)


@pytest.hookimpl(tryfirst=True)  # before its fixtures start servers
def pytest_runtest_setup(item: pytest.Item) -> None:
    if _may_be_left_out(item) and time.time() > float(os.environ.get(_UNTIL) or "inf"):
        pytest.skip(_NO_TIME)


def pytest_terminal_summary(terminalreporter: Any) -> None:
    skipped = terminalreporter.stats.get("skipped", ())
    for name in sorted(one.nodeid for one in skipped if _NO_TIME in one.longreprtext):
        terminalreporter.write_line(f"NOT RUN {name}")


@pytest.hookimpl(tryfirst=True)  # before `-m` selects
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    for item in items:
        if item.nodeid.startswith(CLUSTERS):
            item.add_marker("slow")
        if item.get_closest_marker("flaky"):
            raise pytest.UsageError(
                f"{item.nodeid} is marked `flaky`. Mend the test, or mark it `timing` if it "
                "asserts only how long something takes."
            )
        if item.get_closest_marker("timing"):
            item.add_marker(
                pytest.mark.flaky(reruns=_TIMING_REPEATS_MAX, only_rerun="^AssertionError")
            )
        if item.get_closest_marker("forks"):
            item.add_marker(pytest.mark.flaky(reruns=_TIMING_REPEATS_MAX, only_rerun=_STALL))
    if hasattr(config, "workerinput"):
        items.sort(key=lambda item: not item.nodeid.startswith((*CLUSTERS, "tests/docs/")))
        items.sort(key=lambda item: not item.nodeid.startswith("tests/harness/"))
        if os.environ.get(_UNTIL):
            items.sort(key=lambda item: (_may_be_left_out(item), not item.nodeid.startswith(NEXT)))


@pytest.fixture
def tmp_path(tmp_path: Path) -> Path:
    """Remove pytest's link, behind which a member takes other tests' data for a release's."""
    for link in tmp_path.parent.glob("*current"):
        link.unlink()
    return tmp_path


@pytest.fixture(params=["alone", pytest.param("worker", marks=pytest.mark.slow)])
def both_modes(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Run a test again, with ASGI workers in place of its module's `Node` and of `TypedNodes`."""
    if request.param == "worker":
        from harness.servers.worker_nodes import WorkerNode

        monkeypatch.setattr(request.module, "Node", WorkerNode, raising=False)
        monkeypatch.setattr("harness.servers.typed_nodes.Node", WorkerNode)


@pytest.fixture(autouse=True)
def _log_details_again():
    """Let each test's log have the details of an answer, though an earlier test had the same."""
    if (details := sys.modules.get("rafthttp.http.details")) is not None:
        details._ids_of.cache_clear()
