"""How long each kind of caller waits in each kind of outage (docs/state/errors.md).

The callers are real, with the default timeout of 10 s. The members are scripted, and an event loop
in virtual time stands for the client's thread.
"""

import asyncio
import inspect
import random
import time
from contextlib import closing, nullcontext
from functools import cached_property, partial
from typing import NamedTuple

import pytest
from django.conf import UserSettingsHolder, global_settings, settings
from msgspec import msgpack

from harness.queues.celery_results import app_with
from harness.server_simulator.loop import virtual_loop
from harness.servers.streaming_clients import Tally
from rafthttp import AsyncClient, Client, Node, Outcome, RaftError, ShutdownError, TimedOutError
from rafthttp.client.attempts import WrongKeyError
from rafthttp.client.background import Background
from rafthttp.client.order import NoMemberError
from rafthttp.client.own_host import OwnHost
from rafthttp.client.remote import RemoteMember
from rafthttp.contrib import channels, clients, django
from rafthttp.features.queues import calls
from rafthttp.member.forwarding.format import encode_answers
from rafthttp.raft.errors import ForwardError
from rafthttp.state.encoding import results
from rafthttp.state.sessions.patience import patiently

ADDRESSES = [f"127.0.0.1:{port}" for port in (1, 2, 3)]
CACHE_RESULTS = {"get": (0, [None]), "increase": [1], "store": b"\1", "announce": b"\1"}


class Fault(NamedTuple):
    """What all members do, and for how long."""

    state: str
    seconds: float


class Ending(NamedTuple):
    """When a call ends, to within a second, and with which error."""

    seconds: float
    error: type[RaftError] | None = None
    outcome: Outcome | None = None


def works(seconds):
    return Ending(seconds)


def definite(seconds):
    return Ending(seconds, TimedOutError, Outcome.DEFINITE)


def unknown(seconds):
    return Ending(seconds, TimedOutError, Outcome.UNKNOWN)


def no_member(seconds):
    return Ending(seconds, ShutdownError, Outcome.DEFINITE)


class Members:
    """Stands for the routes to all members.

    Attributes:
        numbers: the session and the sequence number of each command that a feature has sent.
    """

    def __init__(self):
        self.begin(Fault("well", 0))

    def begin(self, fault):
        self.numbers = set()
        self._state = fault.state
        self._ends_at = time.monotonic() + fault.seconds

    async def _ends_within(self, state, seconds):
        """Wait until the members are no longer in a state, and return whether that was in time."""
        left = self._ends_at - time.monotonic() if self._state == state else 0
        await asyncio.sleep(min(left, seconds))
        return left <= seconds

    async def greet(self, seconds):
        if not await self._ends_within("stopped", 0):
            return NoMemberError("connection refused", outcome=Outcome.DEFINITE)
        if not await self._ends_within("frozen", seconds):
            error = ForwardError("no answer", outcome=Outcome.UNKNOWN)
            error.__cause__ = TimeoutError()
            return error
        return None

    async def attempt(self, body, seconds):
        member_seconds, (kind, *fields) = msgpack.decode(body)
        is_stale = False
        if kind.startswith("use"):
            _, number, is_stale, *_ = fields
            if number is not None:
                self.numbers.add(tuple(number[:2]))
        if error := await self.greet(seconds):
            raise error
        if is_stale or await self._ends_within("leaderless", member_seconds):
            return 200, encode_answers([make_answer(kind, fields)])
        return 200, encode_answers([TimedOutError("no leader", outcome=Outcome.DEFINITE)])


def make_answer(kind, fields):
    match kind:
        case "open":
            return random.randbytes(16)
        case "usecache":
            return msgpack.encode((0, CACHE_RESULTS[msgpack.decode(fields[0])[0]]))
        case "usequeues":
            return msgpack.encode((1, ""))
        case "invoke":
            return results.NONE
    return None


class Program:
    """A process with a caller of each kind."""

    def __init__(self, loop):
        self.loop = loop
        self.members = Members()
        self.given = ADDRESSES

    def use_node(self):
        self.given = Node(Tally, address=ADDRESSES[0], members=ADDRESSES)
        self.given.process.stay_client("its member stands for another process")

    @cached_property
    def celery(self):
        return app_with()

    def make_call(self, caller):
        """Return a function that makes one call. Celery and Django send tasks through `ask`."""
        cache = django.Cache("", {})
        cluster = clients.cluster_for(None)
        client = Client(self.given)
        return {
            "cache.get": partial(cache.get, "key"),
            "cache.set": partial(cache.set, "key", 1),
            "cache.aset": partial(cache.aset, "key", 1),
            "stale get": partial(django.Cache("", {"OPTIONS": {"STALE": True}}).get, "key"),
            "lock.locked": cache.lock("key").locked,
            "send task": lambda: cluster.ask(calls.put("tasks", b"")),
            "purge queue": lambda: cluster.ask(calls.purge("tasks")),
            "group_add": partial(channels.Layer().group_add, "group", "channel"),
            "backend.get": lambda: self.celery.backend.get("key"),
            "backend.set": lambda: self.celery.backend.set("key", b"result"),
            "backend.incr": lambda: self.celery.backend.incr("key"),
            "client.cache": partial(client.cache.set, "key", 1),
            "query": partial(client.call, Tally.get),
            "command": partial(client.call, Tally.add),
            "call_once": partial(client.call_once, "key", Tally.add),
            "async command": partial(AsyncClient(self.given).call, Tally.add),
            "timeout=8": partial(Client(self.given, timeout=8).call, Tally.add),
            "enqueue": partial(client.enqueue, "mail"),
        }[caller]

    def check(self, call, expected, block=nullcontext):
        """Make a call within a block, and compare its ending."""

        async def await_in_block(coroutine):
            with block():
                await coroutine

        began = time.monotonic()
        try:
            with block():
                result = call()
            if inspect.iscoroutine(result):
                self.loop.run(await_in_block(result))
        except RaftError as error:
            ending = Ending(time.monotonic() - began, type(error), error.outcome)
        else:
            ending = Ending(time.monotonic() - began)
        seconds = pytest.approx(expected.seconds, abs=min(expected.seconds / 2, 1))
        assert ending == expected._replace(seconds=seconds)

    def check_fault(self, caller, fault, expected, block=nullcontext):
        """Let a caller have one answer, and then meet a fault. Return its call."""
        call = self.make_call(caller)
        self.check(call, works(0))
        if caller == "stale get":  # it does not show that there was a leader
            django.Cache("", {}).get("key")
        self.members.begin(fault)
        self.check(call, expected, block)
        assert len(self.members.numbers) <= 1, "a command keeps its number"
        return call


@pytest.fixture(autouse=True)
def _django_settings():
    before = settings._wrapped
    settings._wrapped = UserSettingsHolder(global_settings)
    settings.SECRET_KEY = "secret"
    yield
    settings._wrapped = before


@pytest.fixture
def program():
    with closing(virtual_loop()) as loop, pytest.MonkeyPatch.context() as patch:
        patch.setattr(time, "monotonic", loop.time)
        patch.setattr(random, "uniform", max)  # no jitter
        program = Program(loop)
        patch.setattr(clients, "find_members", lambda *_: program.given)
        patch.setattr(Background, "run", lambda thread, work: loop.run(work(thread.sender)))
        patch.setattr(Background, "run_on_loop", lambda thread, work: work(thread.sender))
        patch.setattr(RemoteMember, "greet", program.members.greet)
        patch.setattr(RemoteMember, "attempt", program.members.attempt)
        patch.setattr(RemoteMember, "request", program.members.attempt)
        patch.setattr(OwnHost, "attempt", program.members.attempt)
        yield program
        loop.run(asyncio.sleep(0))  # a probe that has not begun could not be closed
        assert not loop.unhandled_errors


ELECTION = Fault("leaderless", 2)
RESTART = Fault("stopped", 6)
STOPPED = Fault("stopped", 22)
NO_QUORUM = Fault("leaderless", 22)
FROZEN = Fault("frozen", 22)

# fmt: off
FAULTS =             (ELECTION, RESTART,     STOPPED,      NO_QUORUM,    FROZEN)
OUTSIDE_A_TASK = {
    "cache.get":     (works(2), definite(3), definite(3),  definite(3),  definite(3)),
    "cache.set":     (works(2), unknown(3),  unknown(3),   unknown(3),   unknown(3)),
    "cache.aset":    (works(2), unknown(3),  unknown(3),   unknown(3),   unknown(3)),
    "stale get":     (works(0), definite(3), definite(3),  works(0),     definite(3)),
    "lock.locked":   (works(2), definite(3), definite(3),  definite(3),  definite(3)),
    "send task":     (works(2), works(6),    definite(10), unknown(3),   unknown(3)),
    "purge queue":   (works(2), works(6),    definite(10), unknown(3),   unknown(3)),
    "group_add":     (works(2), works(6),    definite(10), unknown(3),   unknown(3)),
    "backend.get":   (works(2), works(6),    definite(10), definite(3),  definite(3)),
    "backend.set":   (works(2), works(6),    definite(10), unknown(3),   unknown(3)),
    "backend.incr":  (works(2), works(6),    definite(10), unknown(3),   unknown(3)),
    "client.cache":  (works(2), works(6),    definite(10), definite(10), unknown(10)),
    "query":         (works(2), works(6),    definite(10), definite(10), definite(10)),
    "command":       (works(2), works(6),    definite(10), definite(10), unknown(10)),
    "call_once":     (works(2), works(6),    definite(10), definite(10), unknown(10)),
    "async command": (works(2), works(6),    definite(10), definite(10), unknown(10)),
    "timeout=8":     (works(2), works(6),    definite(8),  definite(8),  unknown(8)),
    "enqueue":       (works(2), works(6),    definite(10), definite(10), unknown(10)),
}
WITH_A_NODE = {
    #                RESTART       STOPPED        STOPPED, in a task that gives up
    "cache.set":    (no_member(1), no_member(1),  no_member(1)),
    "client.cache": (no_member(1), no_member(1),  no_member(1)),
    "command":      (no_member(1), no_member(1),  no_member(1)),
    "backend.set":  (works(6),     no_member(10), no_member(1)),
    "purge queue":  (works(6),     no_member(10), no_member(1)),
    "send task":    (works(6),     no_member(10), no_member(10)),
    "enqueue":      (works(6),     no_member(10), no_member(10)),
}
# fmt: on
SAME_IN_A_TASK = {
    *("cache.get", "cache.set", "cache.aset", "stale get", "lock.locked"),
    *("backend.incr", "client.cache", "timeout=8"),
}


def name_fault(fault):
    return f"{fault.state} for {fault.seconds} s"


@pytest.mark.parametrize("fault", FAULTS, ids=name_fault)
@pytest.mark.parametrize("caller", OUTSIDE_A_TASK)
def test_a_call_outside_a_task_ends_as_the_table_says(program, caller, fault):
    program.check_fault(caller, fault, OUTSIDE_A_TASK[caller][FAULTS.index(fault)])


@pytest.mark.parametrize("fault", [STOPPED, NO_QUORUM, FROZEN], ids=name_fault)
@pytest.mark.parametrize("caller", OUTSIDE_A_TASK)
def test_in_a_task_only_messages_results_and_state_outlast_an_outage(program, caller, fault):
    expected = works(fault.seconds)
    if caller in SAME_IN_A_TASK:
        expected = OUTSIDE_A_TASK[caller][FAULTS.index(fault)]
    program.check_fault(caller, fault, expected, patiently)


@pytest.mark.parametrize("column", range(3), ids=["restart", "stopped", "gives up"])
@pytest.mark.parametrize("caller", WITH_A_NODE)
def test_a_program_with_a_node_notices_that_no_member_runs(program, caller, column):
    giving_up = partial(patiently, lambda: True)
    fault, block = [(RESTART, nullcontext), (STOPPED, nullcontext), (STOPPED, giving_up)][column]
    program.use_node()
    program.check_fault(caller, fault, WITH_A_NODE[caller][column], block)


@pytest.mark.parametrize("caller", ["send task", "backend.set", "command", "enqueue"])
def test_a_task_gives_up_at_the_first_timeout_after_its_condition_is_true(program, caller):
    stops_at = time.monotonic() + 15
    block = partial(patiently, lambda: time.monotonic() > stops_at)
    program.check_fault(caller, FROZEN, unknown(20), block)


@pytest.mark.parametrize("caller", ["cache.set", "cache.aset", "send task", "backend.set"])
def test_later_calls_of_an_adapter_fail_at_once_until_a_leader_answers(program, caller):
    call = program.check_fault(caller, NO_QUORUM, unknown(3))
    program.check(call, definite(0))
    program.loop.run(asyncio.sleep(NO_QUORUM.seconds))
    program.check(call, works(0))


def test_while_the_cache_fails_at_once_a_message_outlasts_the_restart(program):
    call = program.check_fault("cache.set", RESTART, unknown(3))
    program.check(call, definite(0))
    program.check(program.make_call("send task"), works(3))


def test_a_process_that_has_had_no_answer_waits_for_the_whole_timeout(program):
    program.members.begin(NO_QUORUM)
    program.check(program.make_call("cache.get"), definite(10))


def test_the_log_says_once_that_the_members_are_back_and_refuse_the_key(program, caplog):
    async def refuse_key(*_):
        raise WrongKeyError("another secret")

    program.check_fault("cache.get", STOPPED, definite(3))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(RemoteMember, "attempt", refuse_key)
        patch.setattr(RemoteMember, "request", refuse_key)
        program.loop.run(asyncio.sleep(5))
    warnings = [line for line in caplog.messages if "fail at once" in line]
    assert ["another secret" in line for line in warnings] == [False, True]
