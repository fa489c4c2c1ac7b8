"""What may be a job, and that nothing which a job raises or does to its task harms its node."""

import asyncio
import functools
import gc
import sys
import threading
import time
from contextlib import asynccontextmanager, suppress

import anyio
import pytest
import uvloop
from fastapi import FastAPI

from harness.queues.paused_cluster import cluster_state_of
from harness.servers.typed_nodes import Empty
from harness.suite.sizes import some_quick
from harness.waiting import until
from rafthttp import LockLostError, Node
from rafthttp.features.drained_runs import list_job_runs
from rafthttp.features.jobs import call as job_call
from rafthttp.features.jobs import jobs, schedules
from rafthttp.features.jobs import runner as job_runner
from rafthttp.features.locks import keeper as lock_keeper


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch):
    monkeypatch.setattr(job_runner, "PAUSE_SECONDS", 0.01)


def status(node):
    return node.job.status()[0]


async def all_done(node):
    await until(lambda: all(job.outcome == "done" for job in node.job.status()), "all are done")


async def raises(error):
    raise error


async def in_a_group(error):
    async with asyncio.TaskGroup() as group:
        group.create_task(raises(error))


async def in_a_group_of_anyio(error):
    async with anyio.create_task_group() as group:
        group.start_soon(raises, error)


async def cancels_itself():
    asyncio.current_task().cancel()
    await asyncio.sleep(0)


async def exits_in_a_task_of_a_task():
    await asyncio.create_task(asyncio.wait_for(raises(SystemExit(1)), 60))


class UnprintableError(Exception):
    def __str__(self):
        raise ValueError


FAILURES = {
    "exit": lambda _: raises(SystemExit(1)),
    "interrupt": lambda _: raises(KeyboardInterrupt()),
    "cancelled": lambda _: raises(asyncio.CancelledError()),
    "group": lambda _: raises(BaseExceptionGroup("", [SystemExit(1)])),
    "timeout": lambda _: raises(TimeoutError()),
    "generator exit": lambda _: raises(GeneratorExit()),
    "unprintable": lambda _: raises(UnprintableError()),
    "cancels itself": lambda _: cancels_itself(),
    "thread of asyncio": lambda _: asyncio.gather(asyncio.to_thread(sys.exit, 1)),
    "thread of the lock": lambda lock: lock.to_thread(sys.exit, 1),
    "gather": lambda _: asyncio.gather(raises(KeyboardInterrupt())),
    "task group": lambda _: in_a_group(SystemExit(1)),
    "anyio": lambda _: in_a_group_of_anyio(SystemExit(1)),
    "task of a task": lambda _: exits_in_a_task_of_a_task(),
}


@pytest.mark.parametrize(
    "new_loop", some_quick([asyncio.new_event_loop, uvloop.new_event_loop], every=2)
)
@pytest.mark.parametrize("has_factory", [False, True])
def test_whatever_a_job_raises_is_logged_and_tried_again(new_loop, has_factory, caplog):
    node, seen, created = Node(Empty), {}, []

    async def fail_once(name, lock):
        if name not in seen:
            seen[name] = None
            await FAILURES[name](lock)
        seen[name] = next(job for job in node.job.status() if job.name == name).failures

    for name in FAILURES:
        node.job(functools.partial(fail_once, name), name=name, once=True, timeout=600)

    def factory(loop, work, **options):
        created.append(getattr(work, "__qualname__", None))
        return asyncio.Task(work, loop=loop, context=options.get("context"))

    async def main():
        own = factory if has_factory else None
        asyncio.get_running_loop().set_task_factory(own)
        async with node:
            await all_done(node)
            assert asyncio.get_running_loop().get_task_factory() is own

    with asyncio.Runner(loop_factory=new_loop) as runner:
        runner.run(main())
    assert seen == dict.fromkeys(FAILURES, 1)
    assert ("raises" in created) == has_factory
    logged = [one for one in caplog.records if one.name in ("rafthttp.jobs", "rafthttp.tasks")]
    assert sorted(one.getMessage() for one in logged if one.exc_info) == sorted(
        f"the job {name} failed. It is tried again in 0.01 s" for name in FAILURES
    )


async def test_a_task_of_a_job_can_be_cancelled_before_it_begins():
    node, begun = Node(Empty), []

    async def helper():
        begun.append(True)

    @node.job(once=True)
    async def work(lock):
        task = asyncio.create_task(helper())
        task.cancel()
        await asyncio.wait([task])

    async with node:
        await all_done(node)
    gc.collect()  # a coroutine that was never awaited warns now, which fails this test
    assert not begun


async def test_every_kind_of_callable_runs_and_only_plain_code_on_a_thread():
    node, on_thread = Node(Empty), {}

    def plain(lock):
        on_thread[lock.name] = threading.current_thread() is not threading.main_thread()

    async def coroutine(lock):
        plain(lock)

    async def forgets_to_await(lock):
        return coroutine(lock)

    class Async:
        async def __call__(self, lock):
            plain(lock)

    class Plain:
        def __call__(self, lock):
            plain(lock)

    on_loop = [
        functools.partial(coroutine),
        Async(),
        Async().__call__,
        functools.partial(Async()),
        functools.wraps(coroutine)(lambda lock: coroutine(lock)),
        forgets_to_await,
    ]
    blocking = [plain, functools.partial(plain), Plain(), Plain().__call__]
    for number, function in enumerate(on_loop + blocking):
        node.job(function, once=True, name=str(number))
    async with node:
        await all_done(node)
    found = [on_thread[f"job/{number}"] for number in range(len(on_thread))]
    assert found == [False] * len(on_loop) + [True] * len(blocking)


async def test_a_job_that_returns_a_generator_has_failed():
    node = Node(Empty)
    node.job(lambda lock: (letter for letter in lock.name), once=True, name="letters")
    async with node:
        assert "returned a generator" in await until(lambda: status(node).error)


async def test_an_error_is_one_short_line_in_the_status():
    node = Node(Empty)
    node.job(lambda _: raises(ValueError("a\nb\x1b" + "c" * 10**6)), once=True, name="long")
    async with node:
        error = await until(lambda: status(node).error)
    assert error.startswith(r"ValueError: a\nb")
    assert error.isprintable()
    assert len(error) == 200


async def test_a_thread_that_has_timed_out_is_told_so_and_keeps_the_lock_until_it_returns(caplog):
    node, events, may_return = Node(Empty), [], threading.Event()

    @node.job(once=True, timeout=0.05)
    def work(lock):
        events.append(lock)
        may_return.wait(60)
        events.append("returned")

    async with node:
        try:
            await until(lambda: events and events[0].cancelled, "the thread is told")
            await until(lambda: status(node).outcome == "timed out")
            assert (status(node).runs_on, status(node).next_run) == (node.id, None)
            assert len(events) == 1
            assert "until its thread has returned, which is at:" in caplog.text
            assert "CancelledError" not in caplog.text
        finally:
            may_return.set()
        await until(lambda: len(events) > 2, "the job begins again")
    assert events[1] == "returned"


async def test_a_drain_counts_a_job_that_has_timed_out_until_its_thread_returns():
    node, may_return = Node(Empty), threading.Event()
    node.job(lambda _: may_return.wait(60), name="work", once=True, timeout=0.01, retry=False)

    def list_runs():
        return list_job_runs(cluster_state_of(node), has_schedule=True)

    async with node:
        try:
            await until(lambda: status(node).outcome == "timed out")
            assert list_runs() == [f"the job work on {node.id}"]
        finally:
            may_return.set()
        await until(lambda: not list_runs(), "the run ends")


@pytest.mark.parametrize("check", ["cancelled", "lost"])
async def test_an_application_closes_what_it_opened_after_the_threads_of_its_jobs(
    check, monkeypatch
):
    monkeypatch.setattr(lock_keeper, "_CLOSE_SECONDS", 0.05)
    node, events = Node(Empty), []

    @node.job
    def work(lock):
        events.append("begun")
        while not getattr(lock, check):
            time.sleep(0.01)
        time.sleep(0.02)
        events.append("returned")

    @asynccontextmanager
    async def lifespan(_):
        yield
        events.append("closed")

    app = node.mount(FastAPI(lifespan=lifespan))
    async with app.router.lifespan_context(app):
        await until(lambda: events)
    assert events == ["begun", "returned", "closed"]


async def test_a_job_that_swallows_its_timeout_has_timed_out_and_is_cancelled_again(monkeypatch):
    monkeypatch.setattr(job_call, "CLEAN_UP_SECONDS", 0.01)
    node, swallowed = Node(Empty), []

    @node.job(once=True, timeout=0.01, retry=False)
    async def work(lock):
        while len(swallowed) < 3:
            try:
                await asyncio.Event().wait()
            except asyncio.CancelledError:
                swallowed.append(lock.lost)

    async with node:
        await until(lambda: status(node).outcome == "timed out")
        assert swallowed == [False] * 3
        assert status(node).error == "it took longer than 0.01 s"


@pytest.mark.slow
async def test_a_run_that_swallows_a_stop_is_not_done(tmp_path):
    node, calls = Node(Empty, data_dir=tmp_path), []

    @node.job(once=True)
    async def work(lock):
        calls.append(lock.fence)
        if len(calls) == 1:
            with suppress(asyncio.CancelledError):
                await asyncio.Event().wait()

    async with node:
        await until(lambda: calls)
    async with node:
        await all_done(node)
    assert len(calls) == 2


@pytest.mark.slow
async def test_a_run_that_ends_as_its_node_stops_is_recorded(tmp_path):
    node, calls, has_ended = Node(Empty, data_dir=tmp_path), [], asyncio.Event()

    @node.job(once=True)
    async def work(lock):
        calls.append(lock.fence)
        has_ended.set()

    async with node:
        await has_ended.wait()
    async with node:
        await all_done(node)
    assert len(calls) == 1


async def test_a_stop_does_not_wait_for_ever_for_a_job(monkeypatch, caplog):
    monkeypatch.setattr(jobs, "_STOP_SECONDS_MAX", 0.01)
    node, may_end, locks = Node(Empty), asyncio.Event(), []

    @node.job
    async def stubborn(lock):
        locks.append(lock)
        while not may_end.is_set():
            with suppress(asyncio.CancelledError):
                await may_end.wait()

    async with node:
        await until(lambda: locks)
        await node.job.stop()
        assert "the job stubborn has not ended 0.01 s after it was cancelled" in caplog.text
        assert status(node).runs_on == node.id
        may_end.set()
        await until(lambda: status(node).outcome == "interrupted")


async def test_a_thread_that_returns_because_its_lock_is_lost_has_not_done_its_run(caplog):
    node, calls = Node(Empty), []

    @node.job(once=True)
    def work(lock):
        calls.append(lock)
        if len(calls) == 1:
            lock._hold.lease.valid_until = 0  # as after a pause, before the timer has fired
            assert lock.cancelled

    async with node:
        await all_done(node)
    assert len(calls) == 2
    assert "the job work was cancelled, because its lock was lost" in caplog.text


@pytest.mark.parametrize("fails", [False, True])
async def test_an_attempt_lasts_until_the_thread_that_it_has_left_behind_returns(fails):
    node, locks, calls, may_return = Node(Empty), [], [], threading.Event()

    @node.job
    async def poll(lock):
        calls.append((may_return.is_set(), lock.cancelled))
        locks.append(lock)
        with suppress(TimeoutError):
            async with asyncio.timeout(0):
                await lock.to_thread(may_return.wait, 60)
        if fails:
            raise KeyError

    async with node:
        try:
            await until(lambda: locks and locks[0].cancelled, "the thread is told")
            await asyncio.sleep(5 * job_runner.PAUSE_SECONDS)  # time for a call that must not come
            assert (status(node).outcome, locks[0].lost) == ("running", False)
            with pytest.raises(LockLostError, match="has ended, and no thread was started"):
                await locks[0].to_thread(print)
        finally:
            may_return.set()
        await until(lambda: len(calls) > 1, "the job is called again")
    assert calls[:2] == [(False, False), (True, False)]


async def test_the_log_shows_where_a_thread_hangs_and_advises_no_timeout(monkeypatch, caplog):
    monkeypatch.setattr(schedules, "EVERY_SECONDS_MIN", 0.01)
    node, hangs, may_return = Node(Empty), threading.Event(), threading.Event()

    def wait_for_the_partner():
        hangs.set()
        may_return.wait(60)

    @node.job(every=0.02, timeout=0.05)
    async def work(lock, due):
        # The event loop stands still until the thread is there, so that no line comes earlier.
        asyncio.get_running_loop().call_soon(hangs.wait, 60)
        await lock.to_thread(wait_for_the_partner)

    async with node:
        try:
            await until(lambda: status(node).outcome == "timed out")
            assert "in wait_for_the_partner" in caplog.text
            assert "Nothing can end its thread" in caplog.text
            assert "timeout= ends" not in caplog.text
        finally:
            may_return.set()


async def test_a_task_that_outlives_its_run_cannot_end_the_event_loop():
    node, tasks, may_exit = Node(Empty), [], asyncio.Event()

    async def later():
        await may_exit.wait()
        await asyncio.gather(raises(SystemExit(1)))

    @node.job(once=True)
    async def work(lock):
        tasks.append(asyncio.create_task(later()))

    async with node:
        await all_done(node)
        may_exit.set()
        with pytest.raises(RuntimeError, match="a task of the job raised SystemExit"):
            await tasks[0]
        await until(lambda: asyncio.get_running_loop().get_task_factory() is None)


def test_anyio_works_with_eager_tasks_while_a_job_runs():
    node, errors, ended = Node(Empty), [], []

    async def child():
        with anyio.fail_after(60):
            await anyio.sleep(0.001)
        ended.append(True)

    @node.job
    async def work(lock):
        try:
            await in_a_group_of_anyio(SystemExit(1))
        except* RuntimeError as group:
            errors.append(group)
        await asyncio.Event().wait()

    async def main():
        asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)
        async with node:
            await until(lambda: errors)
            async with anyio.create_task_group() as group:
                group.start_soon(child)

    asyncio.run(main())
    assert ended == [True]


async def test_a_decorator_may_supply_an_argument_and_be_of_the_other_kind():
    node, got = Node(Empty), []

    def plain(lock, database):
        got.append(database)

    async def coroutine(lock, database):
        got.append(database)

    @functools.wraps(coroutine)
    def around_coroutine(lock):
        return coroutine(lock, "first")

    @functools.wraps(plain)
    async def around_plain(lock):
        plain(lock, "second")

    node.job(around_coroutine, once=True)
    node.job(around_plain, once=True)
    async with node:
        await all_done(node)
    assert sorted(got) == ["first", "second"]


@pytest.mark.parametrize("cancels_first", [False, True])
async def test_a_second_stop_waits_for_the_jobs_too(cancels_first):
    node, events, may_end = Node(Empty), [], asyncio.Event()

    @node.job
    async def work(lock):
        try:
            events.append("begun")
            await asyncio.Event().wait()
        finally:
            events.append("cancelled")
            await may_end.wait()
            events.append("ended")

    async with node:
        await until(lambda: events)
        first = asyncio.create_task(node.job.stop())
        await until(lambda: "cancelled" in events)
        if cancels_first:
            first.cancel()
        asyncio.get_running_loop().call_later(0.01, may_end.set)
        await node.job.stop()
        assert events == ["begun", "cancelled", "ended"]
        await asyncio.wait([first])


async def test_a_job_that_asks_for_its_own_lock_fails():
    node = Node(Empty)

    @node.job(once=True)
    async def work(lock):
        async with node.lock(lock.name):
            pass

    async with node:
        await until(lambda: "holds the lock job/work already" in (status(node).error or ""))
