"""Celery beat's scheduler, with a real member and a clock that the tests move."""

from contextlib import ExitStack
from datetime import UTC, datetime, timedelta

import pytest
from celery import Task, signals
from celery.schedules import BaseSchedule, crontab
from kombu import Exchange, Queue, pools
from kombu.common import Broadcast

from harness.pages import block
from harness.queues import celery_results
from harness.queues.celery_results import app_with
from harness.queues.slow_sending import record_delays
from harness.waiting import TIMEOUT_SECONDS
from rafthttp import ConfigError, Outcome, TimedOutError
from rafthttp.contrib.celery import Scheduler, SchedulerMixin, beat_lock, scheduler
from rafthttp.contrib.clients import AdapterCluster
from rafthttp.features.queues import calls, operations
from rafthttp.state.since import SINCE, Since

PAGE = "docs/redis/celery.md"

member = celery_results.member


class Beats:
    """Starts schedulers. `recorded` has the tasks that an application's signal has seen."""

    def __init__(self, stack, member):
        self.stack = stack
        self.ask = member.internals.ask
        self.now = datetime(2024, 3, 29, 12, tzinfo=UTC)
        self.recorded = []

    def record(self, sender, **_):
        self.recorded.append(sender)

    def start(self, schedule=60, options=None, main=None, backend="disabled", **settings):
        entries = {"entry": {"task": "work", "schedule": schedule, "options": options}}
        defaults = {"broker_url": "rafthttp://", "beat_schedule": entries, "result_expires": None}
        app = self.stack.enter_context(app_with(backend, **defaults | settings))
        app.main = main
        app.now = lambda: self.now.astimezone(app.timezone)
        beat = Scheduler(app)
        self.stack.callback(beat.close)
        beat.tick()
        return beat

    def tick(self, beat, **passed):
        """Move the clock, let a beat settle, and return how many tasks wait in all queues."""
        self.now += timedelta(**passed)
        for _ in range(3):
            beat.tick()
        return sum(queue.waiting for queue in self.ask(calls.read_stats()))


@pytest.fixture
def beats(member, monkeypatch):
    monkeypatch.setattr(scheduler, "RETRY_SECONDS", 0)
    monkeypatch.setattr(beat_lock, "TICK_SECONDS_MAX", 0)
    with ExitStack() as stack:
        beats = Beats(stack, member)
        signals.before_task_publish.connect(beats.record)
        yield beats
        signals.before_task_publish.disconnect(beats.record)
    pools.reset()


def fail_once(monkeypatch, kind, *, is_applied):
    ask = AdapterCluster.ask

    def fail(cluster, call):
        if not isinstance(call.operation, kind):
            return ask(cluster, call)
        monkeypatch.setattr(AdapterCluster, "ask", ask)
        if is_applied:
            ask(cluster, call)
        raise TimedOutError("no answer", outcome=Outcome.UNKNOWN)

    monkeypatch.setattr(AdapterCluster, "ask", fail)


@pytest.mark.slow
def test_of_missed_runs_only_the_latest_is_sent(beats):
    beat = beats.start()
    assert beats.tick(beat, seconds=59) == 0
    assert beats.tick(beat, seconds=1) == 1
    beat.close()
    beats.now += timedelta(days=3)
    assert beats.tick(beats.start()) == 2


@pytest.mark.slow
def test_a_beat_that_stands_by_publishes_nothing_and_continues_from_the_last_run(beats):
    first = beats.start()
    second = beats.start(schedule=120)
    assert beats.tick(second, seconds=200) == 0
    assert beats.tick(first) == 1
    first.close()
    assert beats.tick(second, seconds=119) == 1
    assert beats.tick(second, seconds=1) == 2
    assert beats.recorded == ["work", "work"]


@pytest.mark.slow
def test_the_crontab_of_the_guide_follows_its_time_zone_into_summer_time(beats):
    settings = {}
    exec(block(PAGE, "crontab("), settings)
    beat = beats.start(timezone=settings["timezone"], beat_schedule=settings["beat_schedule"])
    assert beats.tick(beat, hours=18, minutes=29) == 0
    assert beats.tick(beat, minutes=1) == 1
    assert beats.tick(beat, hours=22, minutes=59) == 1
    assert beats.tick(beat, minutes=1) == 2


@pytest.mark.slow
def test_a_successor_whose_clock_is_behind_does_not_repeat_a_run(beats, caplog):
    first = beats.start(crontab(minute=0))
    assert beats.tick(first, hours=1) == 1
    first.close()
    beats.now -= timedelta(minutes=5)
    second = beats.start(crontab(minute=0))
    assert "Check the clocks" in caplog.text
    assert beats.tick(second, minutes=6) == 1
    assert beats.tick(second, hours=1) == 2


@pytest.mark.slow
@pytest.mark.parametrize("other", [{"broker_url": "rafthttp:///shop"}, {"main": "shop"}])
def test_each_application_has_its_own_sender(beats, other):
    first = beats.start()
    second = beats.start(**other)
    assert beats.tick(first, minutes=1) == 1
    assert beats.tick(second) == 2


@pytest.mark.slow
def test_entries_can_be_added_and_removed_and_have_any_name(beats):
    beat = beats.start()
    del beat.schedule["entry"]
    beat.add(name="é" * 2000, task="new", schedule=60)
    assert beats.tick(beat, hours=1) == 0
    assert beats.tick(beat, minutes=1) == 1
    assert beats.recorded == ["new"]


@pytest.mark.slow
def test_a_schedule_that_is_always_due_sets_its_own_pace(beats):
    class Always(BaseSchedule):
        def is_due(self, last_run_at):
            return True, 3600

    assert beats.tick(beats.start(Always())) == 1


@pytest.mark.slow
def test_a_back_end_without_expiry_is_cleaned_up(beats, tmp_path):
    beat = beats.start(backend=f"file://{tmp_path}", beat_schedule={}, result_expires=60)
    assert beats.tick(beat, days=1) == 1
    assert beats.recorded == ["celery.backend_cleanup"]


@pytest.mark.slow
def test_a_run_waits_until_all_its_queues_have_room_and_holds_up_no_other(beats, caplog):
    queues = [Queue(name, Exchange("news", "topic"), "#") for name in "ab"]
    beat = beats.start(options={"queue": queues[0]})
    beat.add(name="other", task="other", schedule=60)
    beat.tick()
    with beat.app.connection_for_read() as connection:
        queues[1](connection).declare()
    beats.ask(calls.set_limit("celery/b", 1))
    assert beats.tick(beat, minutes=1) == 1
    assert "would exceed its limit" in caplog.text
    beats.ask(calls.set_limit("celery/b", 0))
    assert beats.tick(beat) == 3
    assert beats.recorded == ["work", "other"]


@pytest.mark.slow
def test_a_later_run_replaces_one_that_a_full_queue_has_refused(beats):
    beat = beats.start()
    beats.ask(calls.set_limit("celery/celery", 1))
    assert beats.tick(beat, minutes=1) == 0
    beats.ask(calls.set_limit("celery/celery", 0))
    assert beats.tick(beat, minutes=5) == 1


@pytest.mark.slow
@pytest.mark.parametrize("is_applied", [False, True])
def test_after_an_unknown_outcome_a_run_is_sent_and_recorded_once(
    beats, monkeypatch, caplog, is_applied
):
    beat = beats.start()
    fail_once(monkeypatch, operations.SendRun, is_applied=is_applied)
    assert beats.tick(beat, minutes=1) == 1
    assert "no answer" in caplog.text
    assert beats.recorded == ["work"]
    assert beats.tick(beat, minutes=1) == 2


@pytest.mark.slow
def test_a_run_with_a_countdown_keeps_its_time_while_beat_tries_again(beats, monkeypatch):
    beat = beats.start(options={"countdown": 1000})
    beats.now = datetime.now(UTC)
    delays = record_delays(monkeypatch)
    fail_once(monkeypatch, operations.Timely, is_applied=False)
    beat.tick()
    assert not delays
    beat._prepared_runs["entry"].prepared_at -= 400
    beats.tick(beat)
    assert delays == [pytest.approx(570, abs=30)]


@pytest.mark.slow
def test_an_outage_while_celery_publishes_loses_no_run(beats, monkeypatch, caplog):
    beat = beats.start(task_publish_retry=False)
    assert beats.tick(beat, minutes=1) == 1
    beat.schedule["entry"].options["queue"] = "undeclared"
    fail_once(monkeypatch, operations.Count, is_applied=False)
    assert beats.tick(beat, minutes=1) == 2
    assert "beat tries again: no answer" in caplog.text


def add_task(beat, copies):
    """Give the task its own `apply_async`, and return a list with an item for each call."""
    applied = []

    class Own(Task):
        name = "work"

        def apply_async(self, *_, **options):
            applied.append(self.name)
            for number in range(copies):
                super().apply_async([number], **options)

    beat.app.register_task(Own())
    return applied


@pytest.mark.slow
@pytest.mark.parametrize(("copies", "waiting"), [(0, 0), (3, 3), ("raises TypeError", 0)])
def test_a_tasks_own_apply_async_is_called_once_for_a_run(beats, copies, waiting):
    beat = beats.start()
    applied = add_task(beat, copies)
    assert beats.tick(beat, minutes=1) == waiting
    assert applied == ["work"]


@pytest.mark.slow
def test_a_broadcast_queue_gets_all_tasks_of_a_run_in_order(beats):
    beat = beats.start(options={"queue": Broadcast("all")})
    add_task(beat, 2)
    got = []
    with beat.app.connection_for_read() as connection:
        connection.Consumer([Broadcast("all")], on_message=got.append).consume()
        assert beats.tick(beat, minutes=1) == 0
        for _ in range(2):
            connection.drain_events(timeout=TIMEOUT_SECONDS)
    assert [message.decode()[0] for message in got] == [[0], [1]]


@pytest.mark.wide
def test_a_run_that_is_too_large_for_one_command_is_skipped_with_a_warning(beats, caplog):
    beat = beats.start(options={"headers": {"padding": "x" * (7 << 20)}})
    applied = add_task(beat, 5)
    assert beats.tick(beat, minutes=1) == 0
    assert applied == ["work"]
    assert caplog.text.count("beat skips this run") == 1


@pytest.mark.slow
def test_a_run_that_is_routed_to_no_queue_counts(beats):
    beat = beats.start(options={"exchange": "nowhere", "routing_key": "key"})
    assert beats.tick(beat, minutes=1) == 0
    assert beats.recorded == ["work"]


@pytest.mark.slow
def test_beat_waits_until_all_members_know_schedules(beats, monkeypatch, caplog):
    with monkeypatch.context() as patch:
        for kind in (operations.DeclareSchedule, operations.SendRun):
            patch.setattr(kind, SINCE, Since(1000, {}))
        patch.setattr(operations, "ALL_SINCE", 1000)
        beat = beats.start()
        assert beats.tick(beat, minutes=1) == 0
    assert "not all members know it yet" in caplog.text
    beat.tick()
    assert beats.tick(beat, minutes=1) == 1


def test_another_broker_is_refused_at_the_start():
    with app_with("disabled") as app, pytest.raises(ConfigError, match="rafthttp://, not memory"):
        Scheduler(app, lazy=True)


def test_the_mixin_is_refused_without_a_database():
    with app_with("disabled") as app, pytest.raises(ConfigError, match="DatabaseScheduler"):
        SchedulerMixin(app)


@pytest.mark.slow
def test_a_frequent_entry_does_not_make_beat_ask_the_others_as_often(beats, monkeypatch):
    entries = {
        "frequent": {"task": "work", "schedule": 1},
        "rare": {"task": "work", "schedule": 60},
    }
    beat = beats.start(beat_schedule=entries)
    asked = []
    monkeypatch.setattr(beat, "is_due", lambda entry: asked.append(entry.name) or entry.is_due())
    assert [beats.tick(beat, seconds=1) for _ in range(3)] == [1, 2, 3]
    assert set(asked) == {"frequent"}
    assert beats.tick(beat, seconds=57) == 5
