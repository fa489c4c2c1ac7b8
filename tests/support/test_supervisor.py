"""`BackgroundTasks`: every unexpected end of a task is logged, and no expected one."""

import asyncio
import itertools
from unittest import mock

import pytest

from harness.server_simulator import virtual_loop
from harness.waiting import until
from rafthttp.raft.errors import ShutdownError
from rafthttp.support.supervisor import BackgroundTasks

ERRORS = [KeyError("planted"), SystemExit(3), asyncio.CancelledError(), ShutdownError("planted")]


def in_virtual_time(main):
    loop = virtual_loop()
    try:
        with mock.patch("time.monotonic", loop.time):
            loop.run(main)
    finally:
        loop.close()
    assert not loop.unhandled_errors


async def for_ever():
    await asyncio.Event().wait()


async def fail(error):
    raise error


class Work:
    """Ends as the coroutines do that it is given, one for each start; then it runs for ever."""

    def __init__(self, ends=()):
        self.ends, self.starts = iter(ends), []

    async def __call__(self):
        self.starts.append(asyncio.get_running_loop().time())
        await (next(self.ends, None) or for_ever())


@pytest.mark.parametrize("error", ERRORS, ids=repr)
async def test_kept_work_that_raises_is_logged_and_started_again(caplog, error):
    tasks, work = BackgroundTasks("n1"), Work([fail(error)])
    tasks.keep("counts", work)
    await until(lambda: len(work.starts) == 2)
    await tasks.close()
    (record,) = caplog.records
    assert record.getMessage().startswith("n1: internal error in the task that counts. It starts")
    assert record.exc_info[1] is error
    assert not tasks.tasks


async def test_kept_work_that_returns_is_logged_and_started_again(caplog):
    tasks, work = BackgroundTasks("n1"), Work([asyncio.sleep(0)])
    tasks.keep("counts", work)
    await until(lambda: len(work.starts) == 2)
    await tasks.close()
    assert "the task returned" in caplog.text


async def test_kept_work_is_started_again_after_an_error_in_its_task_group():
    async def with_group():
        async with asyncio.TaskGroup() as group:
            group.create_task(fail(KeyError()))

    tasks, work = BackgroundTasks("n1"), Work([with_group(), with_group()])
    tasks.keep("counts", work)
    await until(lambda: len(work.starts) == 3)
    await tasks.close()


async def test_a_kept_task_that_other_code_cancels_is_replaced(caplog):
    tasks, work = BackgroundTasks("n1", lambda: False), Work()
    task = tasks.keep("counts", work)
    await until(lambda: work.starts)
    task.cancel()
    await asyncio.wait({task})
    await until(lambda: len(work.starts) == 2)
    await tasks.close()
    assert len(caplog.records) == 1
    assert "in for_ever" in caplog.text  # where it waited


async def test_expected_ends_are_not_logged(caplog):
    alone, stopping = BackgroundTasks("client"), BackgroundTasks("n1", lambda: True)
    cancelled = [
        alone.keep("counts", for_ever),
        alone.start("has not begun", for_ever()),
        stopping.keep("counts", for_ever),
        stopping.depend_on("joins", for_ever()),
    ]
    for task in cancelled:
        task.cancel()
    stopping.keep("returns", lambda: asyncio.sleep(0))
    stopping.keep("uses the server", lambda: fail(ShutdownError("stopped")))
    await until(lambda: not alone.tasks and not stopping.tasks)
    await alone.close()
    await stopping.close()
    assert not caplog.records
    assert stopping.failure is None


async def test_stop_ends_the_named_tasks_and_close_those_that_begin_meanwhile(caplog):
    tasks = BackgroundTasks("n1", lambda: False)

    async def start_another():
        try:
            await for_ever()
        finally:
            tasks.start("cleans up", for_ever())

    tasks.depend_on("joins", for_ever())
    tasks.keep("counts", start_another)
    last = tasks.keep("answers", for_ever)
    await tasks.stop("joins")
    assert [task.get_name() for task in tasks.tasks] == ["counts", "answers"]
    await tasks.close(but="answers")
    assert tasks.tasks == [last]
    await tasks.close()
    assert not tasks.tasks
    assert not caplog.records
    assert tasks.failure is None


async def test_an_error_during_the_close_is_logged_and_starts_nothing(caplog):
    async def fail_at_the_end():
        try:
            await for_ever()
        finally:
            raise KeyError("planted")

    tasks, work = BackgroundTasks("n1"), Work([fail_at_the_end()])
    tasks.keep("counts", work)
    await until(lambda: work.starts)
    await tasks.close()
    assert len(work.starts) == len(caplog.records) == 1


@pytest.mark.parametrize("error", ERRORS, ids=repr)
async def test_work_that_runs_once_is_a_failure_only_if_its_owner_depends_on_it(caplog, error):
    tasks = BackgroundTasks("n1")
    await tasks.start("asks", fail(error))
    assert tasks.failure is None
    await tasks.depend_on("joins", fail(error))
    assert tasks.failure.startswith("n1 must be started again: the task that joins has failed")
    assert [record.exc_info[1] for record in caplog.records] == [error, error]


async def test_it_is_a_failure_if_other_code_cancels_work_that_the_owner_depends_on():
    tasks = BackgroundTasks("n1", lambda: False)
    tasks.depend_on("joins", for_ever()).cancel()
    assert "joins has failed (CancelledError)" in await until(lambda: tasks.failure)


@pytest.mark.parametrize("is_needed", [True, False])
def test_work_that_keeps_failing_pauses_longer_logs_little_and_can_recover(caplog, is_needed):
    async def main():
        tasks, work = BackgroundTasks("n1"), Work(fail(KeyError()) for _ in range(20))
        tasks.keep("counts", work, is_needed=is_needed)
        await until(lambda: len(work.starts) == 4)
        assert tasks.failure is None
        while len(work.starts) < 21:  # noqa: ASYNC110 - virtual time
            await asyncio.sleep(1)
        assert ("counts keeps failing (KeyError)" in str(tasks.failure)) is is_needed
        await asyncio.sleep(10)
        assert tasks.failure is None
        pauses = [round(two - one, 3) for one, two in itertools.pairwise(work.starts)]
        assert pauses[:3] == [0.02, 0.04, 0.08]
        assert max(pauses) == pauses[-1] == 10
        await tasks.close()

    in_virtual_time(main())
    assert len(caplog.records) == 3  # the first, the fifth, and one a minute later


def test_failures_that_are_far_apart_do_not_add_up(caplog):
    async def fail_late():
        await asyncio.sleep(11)
        raise KeyError

    async def main():
        tasks = BackgroundTasks("n1")
        tasks.keep("counts", fail_late)
        await asyncio.sleep(70)
        assert tasks.failure is None
        await tasks.close()

    in_virtual_time(main())
    assert [record.getMessage()[-9:] for record in caplog.records] == ["in 0.02 s"] * 6


def test_ctrl_c_in_a_task_still_ends_the_program():
    async def main():
        tasks = BackgroundTasks("n1")
        tasks.keep("counts", lambda: fail(KeyboardInterrupt()))
        try:
            await for_ever()
        finally:
            await tasks.close()

    with pytest.raises(KeyboardInterrupt):
        asyncio.run(main())
