"""`Node.task` and `enqueue` with real nodes: arguments, attempts, limits, stops and releases."""

import asyncio
import os
import threading
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from uuid import UUID

import pytest
from pydantic import BaseModel, SecretStr

from harness.servers.typed_nodes import Empty, EmptyFSM, TypedNodes
from harness.state.typed_members import Members
from harness.waiting import until
from rafthttp import (
    AsyncClient,
    Client,
    ConfigError,
    EntryTooLargeError,
    Node,
    Outcome,
    QueueFullError,
    StateMachine,
    command,
    query,
)
from rafthttp.features.jobs import jobs
from rafthttp.features.jobs import runner as job_runner
from rafthttp.features.queues import calls, runner
from rafthttp.state.sessions.patience import find_patience
from rafthttp.support.effects import Effects, current_effects
from rafthttp.testing import enqueued


class Order(BaseModel):
    id: UUID
    price: Decimal
    card: SecretStr
    at: datetime
    lines: tuple[int, ...] = ()


class Unkept:
    pass


class Shop(StateMachine):
    orders: list[Order]

    @command
    def order(self, order: Order) -> int:
        self.orders.append(order)
        return self.enqueue("receipt", order, note=Decimal("1.50"))

    @command
    def mistake(self) -> None:
        self.enqueue("receipt", Unkept())

    @query(trusted=True)
    def peek(self) -> None:
        self.enqueue("receipt")


ORDER = Order(id=UUID(int=7), price="9.90", card="4111", at=datetime(2026, 1, 1, tzinfo=UTC))


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch):
    monkeypatch.setattr(job_runner, "PAUSE_SECONDS", 1e-10)
    monkeypatch.setenv("RAFTHTTP_TASK_STOP_TIMEOUT", "50ms")


def queue_of(node, name):
    return node._typed.cluster.state.message_queues.get(f"task/{name}")


async def dead_letters(node, name):
    await until(lambda: (queue := queue_of(node, name)) and queue.dead, "a dead letter")
    return await node._ask(calls.peek(f"task/{name}", dead=True))


@pytest.mark.slow
async def test_arguments_are_kept_exactly_from_every_caller():
    node, got = Node(Shop), []

    @node.task
    async def receipt(order: Order, *, note: Decimal | None = None) -> None:
        got.append((order, order.model_fields_set, note))

    async with node, AsyncClient(node) as client:
        await node.call(Shop.order, ORDER)
        for caller, task in [
            (node, receipt),
            (node, "receipt"),
            (client, receipt),
            (client, "receipt"),
        ]:
            await caller.enqueue(task, ORDER, note=Decimal("1.50"))
        with Client(node) as blocking:
            await asyncio.to_thread(blocking.enqueue, receipt, order=ORDER, note=Decimal("1.50"))
        await until(lambda: len(got) == 6, "all runs")
    assert repr(got) == repr([got[0]] * 6)
    assert got[0] == (ORDER, ORDER.model_fields_set, Decimal("1.50"))


@pytest.mark.parametrize(
    ("args", "options", "error", "text"),
    [
        (["7"], {}, TypeError, r"count\(\)"),
        ([], {}, TypeError, "missing a required argument"),
        ([7], {"other": 1}, TypeError, "unexpected keyword"),
        ([7], {"delay": None}, TypeError, "delay"),
        ([7], {"delay": float("nan")}, ConfigError, "delay"),
        ([7], {"key": 7.5}, TypeError, "key must be a str"),
        ([7], {"priority": 40_000}, ConfigError, "priority is 40000"),
        ([7, b"x" * (9 << 20)], {}, EntryTooLargeError, "Store the data elsewhere"),
    ],
)
async def test_a_wrong_call_is_refused_before_it_is_sent(args, options, error, text):
    node = Node()

    @node.task
    def count(number: int, data: bytes = b"") -> None: ...

    with pytest.raises(error, match=text):
        await node.enqueue("count", *args, **options)


def test_a_wrong_declaration_is_refused():
    def keyed(key: str): ...
    def positional(key: str, /): ...
    def starred(*numbers: int): ...
    def generator():
        yield

    node = Node()
    node.task(positional)
    for function, error, text in [
        (keyed, TypeError, "option of enqueue"),
        (starred, TypeError, "name each argument"),
        (generator, TypeError, "has a yield"),
        (positional, ConfigError, "two tasks"),
        ("name", TypeError, "To name a task"),
    ]:
        with pytest.raises(error, match=text):
            node.task(function)
    with pytest.raises(ConfigError, match="attempts is 0"):
        node.task(attempts=0)
    with pytest.raises(TypeError, match="need a StateMachine"):
        Node(EmptyFSM()).task(positional)


async def test_a_task_that_keeps_failing_is_a_dead_letter_until_it_is_revived(caplog):
    node, runs = Node(), []

    @node.task(attempts=3)
    def fail() -> None:
        runs.append(threading.current_thread())
        if len(runs) <= 3:
            raise SystemExit("no\nway")

    async with node:
        await node.enqueue(fail)
        (dead,) = await dead_letters(node, "fail")
        assert (len(runs), dead.attempts, dead.error) == (3, 3, "SystemExit: no\\nway")
        await node._ask(calls.revive("task/fail"))
        await until(lambda: queue_of(node, "fail").done, "the fourth run")
    assert threading.current_thread() not in runs
    assert "attempt 3 of 3 (message 1). It is a dead letter" in caplog.text


async def test_a_timeout_cancels_a_coroutine_and_waits_for_a_thread():
    node, began, release = Node(), [], threading.Event()

    @node.task(attempts=1, timeout=0.01)
    async def hang() -> None:
        await asyncio.Event().wait()

    @node.task(attempts=1, timeout=0.01)
    def block() -> None:
        began.append(1)
        release.wait(30)

    async with node:
        await node.enqueue(block)
        await until(lambda: began, "the thread")
        await node.enqueue(hang)
        assert (await dead_letters(node, "hang"))[0].error == "it took longer than 0.01 s"
        assert queue_of(node, "block").held == 1
        release.set()
        assert len(await dead_letters(node, "block")) == 1


async def test_a_key_merges_and_a_delay_holds_back():
    node, got = Node(), []

    @node.task
    async def note(text: str) -> None:
        got.append(text)

    async with node:
        first = await node.enqueue(note, "late", key="k", delay=timedelta(hours=1))
        assert await node.enqueue(note, "merged", key="k") == first
        await node.enqueue(note, "soon", delay=0.01)
        await until(lambda: got, "the run")
    assert got == ["soon"]


async def test_a_full_queue_refuses_a_caller_definitely_and_never_a_command():
    async with Node(Shop) as node:
        await node._ask(calls.set_limit("task/receipt", 1))
        current_effects.set(effects := Effects())
        effects.is_served = True
        with pytest.raises(QueueFullError) as refusal:
            await node.enqueue("receipt", ORDER)
        assert (refusal.value.outcome, effects.are_possible) == (Outcome.DEFINITE, False)
        await node.call(Shop.order, ORDER)
        assert len(queue_of(node, "receipt").waiting) == 1


@pytest.mark.slow
async def test_a_message_waits_for_a_release_that_knows_its_task_and_its_arguments(tmp_path):
    got = []

    async def old(number: int) -> None: ...
    async def new(number: int, unit: str) -> None:
        got.append((number, unit))

    async with Node(data_dir=tmp_path) as node:
        await node.enqueue("weigh", 7, "kg")
    node = Node(data_dir=tmp_path)
    node.task(name="weigh", attempts=1)(old)
    async with node:
        await until(lambda: (queue := queue_of(node, "weigh")) and queue.refusals, "the refusal")
    node = Node(data_dir=tmp_path)
    node.task(name="weigh")(new)
    async with node:
        await until(lambda: got == [(7, "kg")], "the run")


@pytest.mark.slow
async def test_a_stop_returns_a_running_task_without_counting_an_attempt(tmp_path, monkeypatch):
    monkeypatch.setattr(runner, "_LEAVE_SECONDS", 4)
    node, runs = Node(data_dir=tmp_path), []

    @node.task(attempts=1)
    async def long() -> None:
        runs.append(1)
        await asyncio.Event().wait()

    async with node:
        await node.enqueue(long)
        await until(lambda: runs, "the run")
    async with Node(data_dir=tmp_path) as node:
        (message,) = await node._ask(calls.peek("task/long"))
        assert (message.attempts, message.losses, node._typed.cluster.state.claims) == (0, 0, {})


@pytest.mark.slow
async def test_an_error_that_ends_the_node_counts_for_its_running_task(tmp_path):
    node = Node(data_dir=tmp_path)
    begun = asyncio.Event()

    @node.task
    async def long() -> None:
        begun.set()
        await asyncio.Event().wait()

    with suppress(MemoryError):
        async with node:
            await node.enqueue(long)
            await until(begun.is_set, "the run")
            raise MemoryError
    async with Node(data_dir=tmp_path) as node:
        (message,) = await node._ask(calls.peek("task/long"))
        assert (message.attempts, message.losses) == (0, 1)


@pytest.mark.parametrize("name", ["block", "swallow"])
async def test_a_timeout_counts_while_its_task_goes_on_and_holds_the_message(name):
    node = Node()
    gate = threading.Event()
    patiences = []

    @node.task(attempts=1, timeout=0.01)
    def block() -> None:
        patiences.append(find_patience())
        gate.wait(60)

    @node.task(attempts=1, timeout=0.01)
    async def swallow() -> None:
        patiences.append(find_patience())
        while not gate.is_set():
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(0.01)

    async with node:
        await node.enqueue(name)
        try:
            await until(lambda: patiences and queue_of(node, name).failures, "the timeout counts")
            (message,) = await node._ask(calls.peek(f"task/{name}"))
            assert (message.state, message.attempts) == ("held", 1)
            assert [gives_up() for gives_up in patiences[0].conditions] == [True]
        finally:
            gate.set()
        assert [letter.attempts for letter in await dead_letters(node, name)] == [1]


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded:DeprecationWarning")
async def test_a_forked_child_of_a_task_outlasts_an_outage_only_with_messages():
    node = Node()
    waiting_calls = {}

    def list_waiting_calls():
        of_message = find_patience()
        of_command = of_message.for_command(is_lock_lost=lambda: False)
        calls = {"message": of_message, "command": of_command}
        return " ".join(name for name, patience in calls.items() if not patience.gives_up())

    @node.task(attempts=1)
    def fork() -> None:
        waiting_calls["task"] = list_waiting_calls()
        reading, writing = os.pipe()
        child = os.fork()
        if child == 0:
            os.write(writing, list_waiting_calls().encode())
            os._exit(0)
        os.close(writing)
        os.waitpid(child, 0)
        with open(reading) as pipe:
            waiting_calls["child"] = pipe.read()

    async with node:
        await node.enqueue(fork)
        await until(lambda: "child" in waiting_calls, "the child's end")
    assert waiting_calls == {"task": "message command", "child": "message"}


async def test_a_plain_task_runs_a_coroutine_on_the_nodes_loop_through_its_lock():
    node = Node()
    loops = []

    async def note_loop():
        loops.append(asyncio.get_running_loop())

    @node.task(attempts=1)
    def receipt() -> None:
        with Client(node) as client, client.lock("receipts") as lock:
            lock.from_thread(note_loop())

    async with node:
        await node.enqueue(receipt)
        await until(lambda: loops, "the coroutine's run")
    assert loops == [asyncio.get_running_loop()]


async def test_a_running_task_may_enqueue_into_a_full_queue():
    node = Node()

    @node.task(attempts=1)
    async def charge() -> None:
        await node.enqueue("ship")

    async with node:
        await node._ask(calls.set_limit("task/ship", 1))
        await node.enqueue(charge)
        await until(lambda: queue_of(node, "ship").waiting, "the next step is accepted")


async def test_a_stop_does_not_return_the_message_of_a_thread_that_goes_on(monkeypatch):
    monkeypatch.setattr(jobs, "_STOP_SECONDS_MAX", 0.1)
    node = Node()
    begun = threading.Event()
    gate = threading.Event()

    @node.task
    def block() -> None:
        begun.set()
        gate.wait(60)

    async with node:
        await node.enqueue(block)
        await until(begun.is_set, "the run")
        (running,) = [task for task in asyncio.all_tasks() if task.get_name() == "runs tasks"]
        await node.job.stop()
        await asyncio.wait([running], timeout=1)
        (message,) = await node._ask(calls.peek("task/block"))
        gate.set()
        assert message.state == "held"


@pytest.mark.slow
async def test_a_thread_that_succeeds_during_a_stop_is_not_repeated(tmp_path):
    node, begun, gate = Node(data_dir=tmp_path), threading.Event(), threading.Event()

    @node.task
    def charge() -> None:
        begun.set()
        gate.wait(30)

    async with node:
        await node.enqueue(charge)
        await until(begun.is_set, "the run")
        asyncio.get_running_loop().call_later(0.2, gate.set)
    async with Node(data_dir=tmp_path) as node:
        assert await node._ask(calls.read_stats()) == []


async def test_a_thread_that_hangs_is_logged_at_its_timeout(caplog):
    node, gate = Node(), threading.Event()

    @node.task(timeout=0.05)
    def hang() -> None:
        gate.wait(30)

    async with node:
        await node.enqueue(hang)
        await until(lambda: "gate.wait(30)" in caplog.text, "its stack is logged")
        assert [one.state for one in await node._ask(calls.peek("task/hang"))] == ["held"]
        gate.set()


async def test_tasks_run_beside_a_state_machine_with_a_prefix():
    class Prefixed(StateMachine, prefix="shop."):
        @command
        def order(self) -> None:
            self.enqueue("note", 7)

    node, got = Node(Prefixed), []

    @node.task
    async def note(number: int) -> None:
        got.append(number)

    async with node:
        await node.call(Prefixed.order)
        await until(lambda: got == [7], "the run")


def test_a_replay_can_tell_whether_a_command_has_enqueued():
    def results(names):
        class Mailer(StateMachine):
            @command
            def send(self) -> None:
                for name in names:
                    self.enqueue(name)

        members = Members(Mailer)
        members.call(Mailer.send)
        return members.members[0].fsm.history.results

    assert results(["a"]) == results(["a"])
    assert len({results([]), results(["a"]), results(["b"])}) == 3
    with pytest.raises(TypeError, match="takes the name of a task"):
        results([print])


@pytest.mark.wide
@pytest.mark.usefixtures("both_modes")
async def test_the_limit_of_concurrent_runs_holds_in_the_whole_cluster(tmp_path):
    running, ended, most, gate = [], [], [], asyncio.Event()

    def declare(_, node):
        @node.task(concurrency=2)
        async def work(number: int) -> None:
            running.append(number)
            most.append(len(running))
            await gate.wait()
            ended.append(running.pop(running.index(number)))

    async with TypedNodes(tmp_path, Empty, declare=declare) as nodes:
        for number in range(12):
            await nodes.running[number % 3].enqueue("work", number)
        await until(lambda: len(running) == 2, "two runs")
        assert (await nodes.running[0].overview()).locks.held == 0
        gate.set()
        await until(lambda: len(ended) == 12, "all runs")
    assert (sorted(ended), max(most)) == (list(range(12)), 2)


def test_every_copy_has_the_same_message_also_after_a_restart():
    members = Members(Shop, Shop)
    assert members.call(Shop.order, ORDER) == 1
    members.members[1] = members.members[1].restarted()
    assert members.call(Shop.order, ORDER) == 2
    first, *others = [
        one.fsm.cluster.message_queues for one in (*members.members, members.replayed())
    ]
    assert others == [first, first]
    with pytest.raises(TypeError, match=r"self\.enqueue cannot be kept.*Unkept"):
        members.call(Shop.mistake)
    with pytest.raises(RuntimeError, match="is for commands"):
        members.call(Shop.peek)


def test_a_unit_test_sees_what_a_command_has_enqueued():
    shop = Shop()
    shop.order(ORDER)
    assert enqueued(shop) == [("receipt", (ORDER,), {"note": Decimal("1.50")})]
    shop.mistake()
    with pytest.raises(TypeError, match="Unkept"):
        enqueued(shop)


class Mixin:
    jobs: list[int]

    @command
    def enqueue(self, job: int) -> None:
        self.jobs.append(job)


def test_a_field_or_a_command_of_an_application_may_have_the_name_enqueue():
    class WithField(StateMachine):
        enqueue: list[int]

    class WithDefault(StateMachine):
        enqueue: bool = True

    class WithMixin(StateMachine, Mixin): ...

    assert (WithField().enqueue, WithDefault().enqueue) == ([], True)
    members = Members(WithMixin)
    members.call(WithMixin.enqueue, 7)
    assert members.first.state.jobs == [7]


@pytest.mark.slow
async def test_no_task_begins_during_the_pause_after_a_crash():
    node = Node()
    times = []
    loop = asyncio.get_running_loop()

    @node.task
    async def note() -> None:
        times.append(loop.time())

    node.job.tasks_paused_until = loop.time() + 0.7
    async with node:
        await node.enqueue(note)
        await until(lambda: times)
    assert times[0] >= node.job.tasks_paused_until - 0.01


async def test_a_later_attempt_continues_in_a_full_queue_but_does_not_multiply_itself():
    node = Node()
    runs = []

    @node.task
    async def charge() -> None:
        runs.append("charge")
        await node._ask(calls.set_limit(None, 1))
        if len(runs) == 1:
            raise ConnectionError
        with pytest.raises(QueueFullError):
            await node.enqueue(charge)
        await node.enqueue("ship")

    async with node:
        await node.enqueue(charge)
        await until(lambda: queue_of(node, "ship"))
    assert runs == ["charge"] * 2
