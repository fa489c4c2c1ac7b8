"""The back end of `django.tasks` and its worker, with a member in memory."""

import asyncio
import gc
import json
import sys
import threading
import uuid
from contextlib import ExitStack, contextmanager, suppress
from contextvars import ContextVar
from datetime import timedelta

import pytest
from django.conf import UserSettingsHolder, global_settings, settings
from django.core.exceptions import ImproperlyConfigured
from django.core.management import CommandError, call_command
from django.tasks import base, signals, task_backends
from django.tasks.exceptions import TaskResultDoesNotExist
from django.utils import timezone

from harness.faults.thread_limit import refuse_threads
from harness.processes.program import Program
from harness.queues.paused_cluster import begin_pause, end_pause
from harness.queues.slow_sending import hold_first_message
from harness.state.paused_shops import CentShop
from harness.waiting import TIMEOUT_SECONDS, until, wait_until
from rafthttp import (
    Client,
    EntryTooLargeError,
    Node,
    Outcome,
    QueueFullError,
    ShutdownError,
    TimedOutError,
)
from rafthttp.client.features.queues import ClientConsumer
from rafthttp.client.sender import Sender
from rafthttp.contrib.django import Tasks, tasks_worker
from rafthttp.contrib.django.management.commands.rafthttp_worker import Command
from rafthttp.contrib.django.tasks_worker import DjangoWorker
from rafthttp.features.queues import calls, consumer
from rafthttp.raft.support.log_limit import LogLimit
from rafthttp.state.sessions.patience import OUTLAST_OUTAGE

THIS = sys.modules[__name__]
runs = []
gate = threading.Event()
shop_clients = []
tenant = ContextVar("tenant", default=None)


def echo(*args, **kwargs):
    runs.append(args)
    return args, kwargs


async def doubled(number):
    await asyncio.sleep(0)
    return 2 * number


def sends(texts):
    for text in texts:
        echo.enqueue(text)


def fails_once(context, *args):
    runs.extend(args)
    if context.attempt == 1:
        raise ValueError("\x1b[2J" + "long" * 100_000)
    return context.task_result.id


def misbehaves(how):
    return {"exit": sys.exit, "object": object, "large": lambda: "x" * (4 << 20)}[how]()


def held():
    runs.append("held")
    assert gate.wait(TIMEOUT_SECONDS)


def serves(name):
    runs.append(tenant.get())
    tenant.set(name)


async def serves_on_loop(name):
    serves.func(name)


def pays():
    runs.append("pays")
    with suppress(Exception):
        shop_clients[0].call(CentShop.add, 1)


async def pays_in_a_group():
    runs.append("pays")
    async with asyncio.TaskGroup() as group:
        group.create_task(asyncio.to_thread(shop_clients[0].call, CentShop.add, 1))


def plain():
    runs.append("plain")


@pytest.fixture(autouse=True)
def backend(monkeypatch):
    """Give a test its own settings and namespace, and turn the functions above into tasks."""
    before, settings._wrapped = settings._wrapped, UserSettingsHolder(global_settings)
    settings.USE_TZ = True
    default = {"BACKEND": "rafthttp.contrib.django.Tasks", "QUEUES": ["default", "mail"]}
    default["OPTIONS"] = {"NAMESPACE": uuid.uuid4().hex}
    aliases = {"default": default, "open": default | {"QUEUES": []}}
    monkeypatch.setitem(vars(task_backends), "settings", aliases)
    functions = (echo, doubled, fails_once, misbehaves, held, sends, serves, serves_on_loop, pays)
    for function in (*functions, pays_in_a_group):
        task = base.task(takes_context=function is fails_once)(function)
        monkeypatch.setattr(THIS, function.__name__, task)
    runs.clear()
    gate.clear()
    yield task_backends["default"]
    del task_backends["default"]
    settings._wrapped = before


@contextmanager
def working(backend, queues=("default",), concurrency=1):
    worker = DjangoWorker(backend, queues, concurrency)
    thread = threading.Thread(target=worker.run)
    thread.start()
    try:
        yield worker
    finally:
        worker.stop()
        gate.set()
        thread.join(TIMEOUT_SECONDS)
    assert not thread.is_alive()


def reaches(result, status):
    wait_until(lambda: result.refresh() or result.status == status, status)
    return result


def ask(backend, call, *args, **options):
    return backend.internals.cluster.ask(
        call(f"{backend.internals.queue_prefix}default", *args, **options)
    )


def counts(backend):
    """Return how many messages are waiting, delayed, held and dead. Reports count, too."""
    dead = sum(figures.dead for figures in ask(backend, calls.read_stats))
    states = [message.state for message in ask(backend, calls.peek, count=1000)]
    return (*map(states.count, ("waiting", "delayed", "held")), dead)


@pytest.mark.slow
def test_a_result_follows_its_task_and_signals_tell_of_each_step(backend):
    seen = []

    def note(sender, task_result, **_):
        seen.append((sender, task_result.status))
        if task_result.status != "READY":
            raise RuntimeError("a receiver's error changes no outcome")

    with ExitStack() as stack:
        for signal in (signals.task_enqueued, signals.task_started, signals.task_finished):
            signal.connect(note)
            stack.callback(signal.disconnect, note)
        result = echo.enqueue(1, (b"a", 2**70), key={"é": None})
        assert echo.get_result(result.id) == result
        assert (result.status, result.attempts, result.started_at) == ("READY", 0, None)
        with working(backend) as worker:
            reaches(result, "SUCCESSFUL")
    assert result.return_value == [[1, ["a", 2**70]], {"key": {"é": None}}]
    assert (result.worker_ids, result.errors) == ([worker.id], [])
    assert result.enqueued_at <= result.started_at == result.last_attempted_at <= result.finished_at
    assert seen == [(Tasks, "READY"), (Tasks, "RUNNING"), (Tasks, "SUCCESSFUL")]
    assert counts(backend) == (0, 0, 0, 0)
    for unknown in (uuid.uuid4().hex, f"{result.id}/SUCCESSFUL", "x" * 5000, 7):
        with pytest.raises(TaskResultDoesNotExist):
            backend.get_result(unknown)


@pytest.mark.slow
def test_a_coroutine_enqueues_a_coroutine(backend):
    async def enqueue():
        return await doubled.aget_result((await doubled.aenqueue(21)).id)

    with working(backend):
        assert reaches(asyncio.run(enqueue()), "SUCCESSFUL").return_value == 42


@pytest.mark.slow
def test_a_context_variable_ends_with_the_task_that_has_set_it(backend):
    results = [task.enqueue("ada") for task in (serves, serves_on_loop, serves_on_loop, serves)]
    with working(backend):
        reaches(results[-1], "SUCCESSFUL")
    assert runs == [None] * 4


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")  # asgiref leaves them behind
def test_a_coroutine_without_a_thread_waits_and_loses_no_attempt(backend, monkeypatch):
    monkeypatch.setattr(tasks_worker, "THREAD_PAUSE_SECONDS", 0)
    result = doubled.enqueue(21)
    refused = refuse_threads(monkeypatch, "ThreadPoolExecutor", 3)
    with working(backend):
        reaches(result, "SUCCESSFUL")
    gc.collect()
    assert (len(refused), result.attempts, result.errors) == (3, 1, [])


@pytest.mark.slow
def test_tasks_run_by_priority_in_their_own_queue_and_not_before_their_time(backend):
    tomorrow = timezone.now() + timedelta(days=1)
    later = echo.using(run_after=tomorrow, priority=100).enqueue("later")
    mail = echo.using(queue_name="mail", priority=100).enqueue("mail")
    last = echo.using(priority=-100, run_after=tomorrow - timedelta(days=2)).enqueue(-100)
    for priority in (0, 100, 1):
        echo.using(priority=priority).enqueue(priority)
    with working(backend):
        reaches(last, "SUCCESSFUL")
    assert runs == [(100,), (1,), (0,), (-100,)]
    assert counts(backend) == (0, 1, 0, 0)
    assert backend.get_result(later.id).task.run_after == tomorrow
    assert backend.get_result(mail.id).task.queue_name == "mail"


def test_a_task_keeps_its_time_although_its_sending_waits(backend, monkeypatch):
    echo.enqueue("starts the member")
    delays = hold_first_message(monkeypatch, 400)
    echo.using(run_after=timezone.now() + timedelta(seconds=1000)).enqueue()
    assert delays == [pytest.approx(570, abs=30)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("error", "cause"), [(MemoryError, "it lacks memory"), (OSError, "threads has failed .OSError")]
)
def test_a_worker_that_cannot_go_on_gives_its_task_back_and_ends(
    backend, monkeypatch, error, cause
):
    def fail(*_):
        raise error

    result = echo.enqueue("kept")
    with monkeypatch.context() as patch:
        patch.setattr(tasks_worker, "_SIGNAL_POLL_SECONDS", 0.01)
        patch.setattr(DjangoWorker, "_load_current_record", fail)
        patch.setattr(tasks_worker._log, "exception", fail)
        with pytest.raises(ShutdownError, match=cause):
            DjangoWorker(backend, ["default"], 1).run()
    assert counts(backend)[2:] == (0, 0)
    with working(backend):
        reaches(result, "SUCCESSFUL")


def test_a_worker_whose_consumer_keeps_failing_ends(backend, monkeypatch):
    async def fail(*_):
        raise MemoryError

    monkeypatch.setattr(tasks_worker, "_SIGNAL_POLL_SECONDS", 0.01)
    monkeypatch.setattr(consumer.QueueConsumer, "run", fail)
    monkeypatch.setattr(
        ClientConsumer, "close", lambda self: self._background.post(self._task.cancel)
    )
    with pytest.raises(ShutdownError, match=r"consumes queues keeps failing \(MemoryError"):
        DjangoWorker(backend, ["default"], 1).run()


@pytest.mark.slow
def test_a_failed_task_is_a_dead_letter_that_runs_again_when_it_is_revived(backend, caplog):
    with working(backend):
        result = reaches(fails_once.enqueue(), "FAILED")
        (letter,) = wait_until(lambda: ask(backend, calls.peek, dead=True))
        assert letter.error.startswith(r"ValueError: \x1b[2Jlong")
        assert ask(backend, calls.revive) == 1
        assert reaches(result, "SUCCESSFUL").return_value == result.id
    (error,) = result.errors
    assert (result.attempts, error.exception_class) == (2, ValueError)
    assert "in fails_once" in error.traceback
    assert len(error.traceback) < 20_000
    assert result.started_at < result.last_attempted_at
    assert [one.exc_info[0] for one in caplog.records if one.exc_info] == [ValueError]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("how", "kind"), [("exit", SystemExit), ("object", TypeError), ("large", EntryTooLargeError)]
)
def test_an_exit_or_a_value_that_cannot_be_stored_fails_only_its_task(backend, how, kind):
    with working(backend):
        assert reaches(misbehaves.enqueue(how), "FAILED").errors[0].exception_class is kind
        reaches(echo.enqueue(), "SUCCESSFUL")
    assert counts(backend) == (0, 0, 0, 1)


@pytest.mark.slow
def test_a_refused_task_leaves_nothing_behind(backend):
    with pytest.raises(TypeError):
        echo.enqueue(object())
    with pytest.raises(EntryTooLargeError, match="was not enqueued"):
        echo.enqueue("x" * (2 << 20))
    with pytest.raises(ImportError, match="names no Task"):
        base.task(plain).enqueue()
    ask(backend, calls.set_limit, 1000)
    with pytest.raises(QueueFullError):
        echo.enqueue("x" * 1000)
    assert counts(backend) == (0, 0, 0, 0)


@pytest.mark.slow
def test_only_a_task_is_called_and_an_unknown_one_waits_for_a_release_that_has_it(
    backend, monkeypatch
):
    record = backend.internals.results.load_record(echo.enqueue().id)
    ask(backend, calls.purge)
    for path in (f"{__name__}.plain", "a_later_release.send", "rafthttp.__main__.main"):
        ask(
            backend, calls.put, json.dumps(record | {"task": path, "id": uuid.uuid4().hex}).encode()
        )
    ask(backend, calls.put, b"\xff no task")
    monkeypatch.setattr(consumer, "_REFUSAL_PAUSES", (0.05, 60))
    with working(backend) as worker:
        wait_until(lambda: counts(backend) == (3, 0, 0, 1))
        assert runs == []
        monkeypatch.setattr(THIS, "plain", base.task(plain))
        wait_until(lambda: renew(worker) or runs)
    assert (runs, sum(counts(backend)[:2]), counts(backend)[3]) == (["plain"], 2, 1)
    assert [one.attempts for one in ask(backend, calls.peek)] == [0, 0]


def renew(worker):
    """Let a worker write now, as it does every few seconds."""
    worker._consumer.fetch("nothing")


@pytest.mark.slow
def test_a_task_that_no_release_can_import_becomes_a_dead_letter(backend, monkeypatch):
    result = echo.enqueue()
    monkeypatch.delattr(THIS, "echo")
    monkeypatch.setattr(consumer, "_REFUSAL_PAUSES", (0, 0))
    monkeypatch.setattr(consumer, "_REFUSED_SECONDS_MAX", 0.01)
    with working(backend) as worker:
        wait_until(lambda: renew(worker) or counts(backend) == (0, 0, 0, 1))
    (letter,) = ask(backend, calls.peek, dead=True)
    assert "echo" in letter.error
    failed = backend.get_result(result.id)
    assert (failed.status, failed.task.module_path) == ("FAILED", result.task.module_path)


@pytest.mark.slow
def test_one_delivery_sets_aside_all_messages_of_a_renamed_task(backend, monkeypatch):
    for number in range(20):
        doubled.enqueue(number)
    monkeypatch.delattr(THIS, "doubled")
    monkeypatch.setattr(consumer, "_REFUSAL_PAUSES", (600, 600))
    with working(backend):
        reaches(echo.enqueue(), "SUCCESSFUL")
    (figures,) = ask(backend, calls.read_stats)
    assert (figures.waiting, figures.failures) == (20, 1)


@pytest.mark.slow
@pytest.mark.parametrize(("stored", "shown"), [("RUNNING", "FAILED"), ("SUCCESSFUL",) * 2])
def test_a_task_that_ends_its_workers_fails_unless_it_has_succeeded(backend, caplog, stored, shown):
    def crash(delivery):
        if not delivery.is_report:
            crashing.settle(delivery.number, "lost", error="it crashed")

    result = echo.enqueue()
    backend.internals.results.save_record(
        backend.internals.results.load_record(result.id) | {"status": stored}
    )
    crashing = ClientConsumer(backend.internals.cluster.client, crash, takes_reports=True)
    crashing.set_prefetch([f"{backend.internals.queue_prefix}default"], 1)
    wait_until(lambda: ask(backend, calls.peek, dead=True))
    crashing.close()
    with working(backend):
        wait_until(lambda: counts(backend) == (0, 0, 0, 1))
        result.refresh()
        assert (result.status, runs) == (shown, [])
        assert ("it crashed" in caplog.text) is (shown == "FAILED")
        assert any("it crashed" in error.traceback for error in result.errors) is (
            shown == "FAILED"
        )
        ask(backend, calls.revive)
        reaches(result, "SUCCESSFUL")


@pytest.mark.slow
def test_a_final_state_is_stored_without_arguments_that_do_not_fit(backend):
    backend.internals.results._cache = backend.internals.cluster.namespace(
        uuid.uuid4().hex, OUTLAST_OUTAGE, size_max="16KiB"
    )
    result = fails_once.enqueue("x" * 100_000)
    with working(backend):
        wait_until(lambda: counts(backend) == (0, 0, 0, 1))
        assert "did not fit" in backend.get_result(result.id).args[0]
        assert reaches(result, "FAILED").errors[0].exception_class is ValueError
        ask(backend, calls.revive)
        reaches(result, "SUCCESSFUL")
    assert runs == ["x" * 100_000] * 2


@pytest.mark.slow
def test_a_full_queue_takes_the_next_step_of_a_task_but_not_all_that_it_sends(backend):
    result = sends.enqueue(["next", "more"])
    ask(backend, calls.set_limit, 1)
    with working(backend):
        wait_until(lambda: counts(backend) == (0, 0, 0, 1))
    assert reaches(result, "FAILED").errors[0].exception_class is QueueFullError
    assert runs == [("next",)]


@pytest.mark.slow
def test_a_stopped_worker_finishes_its_tasks_and_takes_no_more(backend):
    results = [held.enqueue() for _ in range(3)]
    with working(backend, concurrency=2):
        wait_until(lambda: len(runs) == 2)
        assert counts(backend) == (1, 0, 2, 0)
    assert [backend.get_result(one.id).status for one in results] == [*["SUCCESSFUL"] * 2, "READY"]
    assert counts(backend) == (1, 0, 0, 0)


def test_old_connections_are_closed_before_and_after_a_task(backend, monkeypatch):
    monkeypatch.setattr(tasks_worker, "close_old_connections", lambda: runs.append("closed"))
    with working(backend):
        reaches(echo.enqueue(), "SUCCESSFUL")
    assert runs == ["closed", (), "closed"]


@pytest.mark.slow
def test_no_late_write_undoes_the_end_of_a_task(backend):
    result = echo.enqueue()
    first = backend.internals.results.load_record(result.id)
    for status, delivery, shown in (
        ("FAILED", 7, "FAILED"),
        ("READY", 0, "FAILED"),
        ("RUNNING", 5, "FAILED"),
        ("RUNNING", 7, "FAILED"),
        ("RUNNING", 9, "RUNNING"),  # it was revived
        ("SUCCESSFUL", 9, "SUCCESSFUL"),
        ("RUNNING", 11, "SUCCESSFUL"),
        ("FAILED", 11, "SUCCESSFUL"),
    ):
        backend.internals.results.save_record(first | {"status": status, "delivery": delivery})
        assert backend.get_result(result.id).status == shown
    with working(backend):
        wait_until(lambda: counts(backend) == (0, 0, 0, 0))
    assert runs == []


def lose_answers(monkeypatch, is_lost):
    """Let some calls take effect, and then time out."""
    send = Sender._send_within_timeout

    async def send_and_lose(sender, pending):
        answer = await send(sender, pending)
        if pending.has_caller and not pending.call.is_query and is_lost(pending.call):
            raise TimedOutError("no leader", outcome=Outcome.UNKNOWN)
        return answer

    monkeypatch.setattr(Sender, "take_stream", lambda *_: None)
    monkeypatch.setattr(Sender, "_send_within_timeout", send_and_lose)


@pytest.mark.slow
def test_a_task_and_what_it_sends_run_once_although_answers_are_lost(backend, monkeypatch):
    attempts = []
    result = sends.enqueue(["mail"])
    lose_answers(monkeypatch, lambda call: attempts.append(call) or attempts.count(call) == 1)
    with working(backend):
        wait_until(lambda: counts(backend) == (0, 0, 0, 0))
    assert (reaches(result, "SUCCESSFUL").attempts, runs) == (1, [("mail",)])
    assert len(attempts) == 2 * len(set(attempts)) > 0


def test_a_worker_that_stops_during_an_outage_leaves_its_task_in_the_queue(backend, monkeypatch):
    monkeypatch.setattr(tasks_worker, "_STOP_SECONDS", -1)
    held.enqueue()
    with working(backend):
        wait_until(lambda: runs)
        lose_answers(monkeypatch, lambda _: True)
    assert counts(backend) == (1, 0, 0, 0)


@pytest.mark.slow
@pytest.mark.parametrize("task_name", ["pays", "pays_in_a_group"])
async def test_a_task_waits_in_a_pause_and_a_stop_puts_it_back_without_an_attempt(
    backend, monkeypatch, task_name
):
    monkeypatch.setattr(tasks_worker, "_STOP_SECONDS", 3600)

    def stop_while_waiting():
        result = getattr(THIS, task_name).enqueue()
        with working(backend) as worker:
            wait_until(lambda: worker._pause_wait.calls)
        result.refresh()
        assert (result.status, result.attempts, counts(backend)) == ("READY", 0, (1, 0, 0, 0))
        return result

    def work_until_done(result):
        with working(backend):
            return reaches(result, "SUCCESSFUL").attempts

    async with Node(CentShop) as node:
        with Client(node) as client:
            monkeypatch.setattr(THIS, "shop_clients", [client])
            await node.call(CentShop.add, 0)
            await begin_pause(node)
            result = await asyncio.to_thread(stop_while_waiting)
            second_worker = asyncio.create_task(asyncio.to_thread(work_until_done, result))
            await until(lambda: len(runs) == 2, "the task runs again")
            await end_pause(node)
            assert (await second_worker, await node.call(CentShop.total)) == (1, 1)


def test_each_alias_has_its_own_queues():
    assert [Tasks(alias, {}).internals.queue_prefix for alias in ("default", "b")] == [
        "django/",
        "django/b/",
    ]


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"SSL": True}, "the option tls"),
        ({"result_ttl": 0}, "RESULT_TTL"),
        ({"RESULT_TTL": None}, "RESULT_TTL"),
        ({"RESULT_SIZE_MAX": "much"}, "much"),
        ({"CALL_TIMEOUT": 0}, "timeout"),
    ],
)
def test_a_bad_option_is_named(options, text):
    with pytest.raises(ImproperlyConfigured, match=text):
        Tasks("default", {"OPTIONS": options})


@pytest.mark.parametrize("key", ["QUEUES", "OPTIONS"])
def test_a_text_in_place_of_a_collection_is_refused(key):
    with pytest.raises(ImproperlyConfigured, match=f"{key} .*must be a"):
        Tasks("default", {key: "mail"})


def test_each_unused_key_and_option_is_named_once(monkeypatch, caplog):
    monkeypatch.setattr("rafthttp.contrib.options._log_limit", LogLimit(float("inf")))
    entry = {"QUEUES": [], "ENQUEUE_ON_COMMIT": True, "OPTIONS": {"JOB_CLASS": "jobs.Job"}}
    for _ in range(2):
        Tasks("default", entry)
    assert caplog.text.count("is ignored") == 2
    assert "ENQUEUE_ON_COMMIT" in caplog.text
    assert "JOB_CLASS" in caplog.text


@pytest.mark.parametrize(
    ("argument", "text"),
    [
        ("--backend=other", "TASKS has no 'other'"),
        ("--backend=open", "give --queue"),
        ("--queue=male", "lack male"),
        ("--concurrency=0", "from 1"),
    ],
)
def test_the_command_refuses_a_bad_argument(argument, text):
    with pytest.raises(CommandError, match=text):
        call_command(Command(), argument)


@pytest.mark.wide
def test_the_cache_needs_no_tasks():
    code = "import sys; from rafthttp.contrib.django import Cache; print(*sys.modules)"
    loaded = set(Program.check_output([sys.executable, "-c", code], text=True).split())
    assert "rafthttp.contrib.django.backend" in loaded
    assert "django.tasks" not in loaded
