"""The retry policy and the numbering, in every short order of failures and in long random ones."""

import itertools
import random
from collections import Counter

import pytest

from harness.suite.sizes import some_quick
from rafthttp import Outcome, OverloadedError, SessionExpiredError
from rafthttp.kv.answers import ServiceError
from rafthttp.raft.errors import ForwardError
from rafthttp.raft.types import Leader
from rafthttp.state.sessions import client
from rafthttp.state.sessions.attempts import Attempts, Effect, Pace
from rafthttp.state.sessions.client import ClientSession, Numbering
from rafthttp.state.sessions.envelope import numbered, opening
from rafthttp.state.sessions.table import AnswerSlot, SessionTable

PACE = Pace(pause_first=1, pause_max=4, attempt_min=0.5)
DEFINITE, UNKNOWN = Outcome.DEFINITE, Outcome.UNKNOWN
FAILURES = [(kind, outcome) for kind in (ForwardError, OverloadedError) for outcome in Outcome]


@pytest.mark.parametrize("effect", Effect)
def test_in_every_order_of_failures_an_unknown_outcome_stays_unknown(effect):
    for order in itertools.product(FAILURES, repeat=5):
        attempts, may_be_applied = Attempts(effect, 100, PACE), False
        for kind, outcome in order:
            error = kind("why", outcome=outcome)
            may_be_applied |= outcome is UNKNOWN and effect is not Effect.HARMLESS
            could_apply_twice = may_be_applied and effect is Effect.EACH_TIME
            goes_on = attempts.may_repeat(error)
            assert goes_on == (kind is ForwardError and not could_apply_twice), order
            assert (attempts.outcome is UNKNOWN) == may_be_applied, order
            final = attempts.final(error)
            assert (type(final), final.outcome) == (kind, UNKNOWN if may_be_applied else outcome)
            assert (str(error), error.outcome) == ("why", outcome), "other calls may share it"
            if not goes_on:
                break


@pytest.mark.parametrize(
    "last", [OverloadedError("no", leader=Leader("n1", "a:1")), ServiceError("no", status=403)]
)
def test_an_error_that_becomes_unknown_keeps_its_data(last):
    attempts = Attempts(Effect.ONCE, 100, PACE)
    attempts.may_repeat(ForwardError("lost"))
    final = attempts.final(last)
    assert vars(final) == {**vars(last), "outcome": UNKNOWN}
    assert (str(final), final.__cause__) == ("another attempt may have been applied: no", last)


def test_pauses_grow_and_no_repetition_begins_without_time_for_an_answer():
    assert Attempts(Effect.ONCE, 0.25, PACE).seconds_left(0) == 0.25, "a first attempt is made"
    for seed in range(200):
        chance, now = random.Random(seed), 0
        attempts = Attempts(Effect.ONCE, deadline := chance.uniform(1, 40), PACE)
        for count in itertools.count():
            if not (left := attempts.seconds_left(now)):
                break
            assert PACE.attempt_min < left == deadline - now, seed
            now += chance.uniform(0, min(left, 2))
            assert attempts.may_repeat(ForwardError("lost"))
            longest, left = min(2**count, PACE.pause_max), attempts.seconds_left(now)
            pause = attempts.next_pause(now)
            assert min(longest / 2, left) <= pause <= min(longest, left), seed
            now += pause
        assert deadline - now <= PACE.attempt_min, seed


class Cluster:
    """A real table of sessions behind a network that refuses, delays, and loses answers."""

    FATES = ("answered", "refused", "answer lost", "delayed", "expired", "given up")

    def __init__(self):
        self.table, self.numbering = SessionTable(), Numbering()
        self.applied, self.ends, self.delayed, self.opened = Counter(), {}, [], 0

    def deliver(self, number, name):
        decided = self.table.decide(numbered(number, None, b""), None)
        if isinstance(decided, AnswerSlot):
            self.applied[name] += 1
            self.table.remember(decided, decided := b"\x00%d" % name)
        return decided

    def call(self, name):
        """Make one call as the three clients do. Each attempt is sent its fate."""
        while True:
            while (number := self.numbering.begin()) is None:
                self.opened += 1
                self.table.decide(opening(key := self.opened.to_bytes(16)), None)
                self.numbering.session = ClientSession(key)
            end = yield from self.attempts(number, name)
            is_expired = isinstance(end, SessionExpiredError)
            goes_on = is_expired and self.numbering.may_renumber(number, end.outcome)
            self.numbering.end(number)
            if not goes_on:
                self.ends[name] = end
                return

    def attempts(self, number, name):
        attempts = Attempts(Effect.ONCE, 100, PACE)
        while (fate := (yield)) != "given up":
            error = ForwardError(fate, outcome=DEFINITE if fate == "refused" else UNKNOWN)
            if fate == "expired":
                self.table.sessions.clear()
            if fate == "delayed":
                self.delayed.append((number, name))
            elif fate == "answer lost":
                self.deliver(number, name)
            elif fate != "refused" and isinstance(error := self.deliver(number, name), bytes):
                return error
            if not attempts.may_repeat(error):
                return attempts.final(error)
        return ForwardError("too late", outcome=attempts.outcome)

    def check(self, story):
        for delayed in self.delayed:
            self.deliver(*delayed)
        for name, end in self.ends.items():
            if isinstance(end, bytes):
                assert (end, self.applied[name]) == (b"\x00%d" % name, 1), story
            else:
                assert self.applied[name] <= (end.outcome is UNKNOWN), story
        assert self.numbering.session is None or self.numbering.session.span == 0, story


def goes_on(call, fate):
    try:
        call.send(fate)
    except StopIteration:
        return False
    return True


def test_in_every_order_of_failures_a_command_is_applied_at_most_once():
    ends = set()
    for order in itertools.product(Cluster.FATES, repeat=4):
        call = (cluster := Cluster()).call(0)
        assert not all(goes_on(call, fate) for fate in (None, *order, "given up"))
        cluster.check(order)
        ends.add((getattr(cluster.ends[0], "outcome", None), cluster.applied[0]))
    assert ends == {(None, 1), (DEFINITE, 0), (UNKNOWN, 0), (UNKNOWN, 1)}


@pytest.mark.parametrize("seed", some_quick(range(20), every=3))
def test_commands_that_overlap_are_applied_at_most_once_while_sessions_change(seed, monkeypatch):
    monkeypatch.setattr(client, "_SPAN_MAX", 6)
    chance, cluster, calls = random.Random(seed), Cluster(), []
    waiting = [cluster.call(name) for name in range(200)]
    while waiting or calls:
        if waiting and (not calls or chance.random() < 0.3):
            calls.append(call := waiting.pop())
            next(call)
            assert cluster.numbering.session.span <= 6
        elif cluster.delayed and chance.random() < 0.2:
            cluster.deliver(*cluster.delayed.pop(chance.randrange(len(cluster.delayed))))
        else:
            (fate,) = chance.choices(Cluster.FATES, [8, 4, 4, 4, 1, 1])
            if not goes_on(call := chance.choice(calls), fate):
                calls.remove(call)
    cluster.check(seed)
    assert len(cluster.ends) == 200
    assert cluster.opened > 1


def test_a_late_refusal_of_a_former_session_does_not_end_the_present_one():
    numbering = Numbering()
    numbering.session = ClientSession(b"former")
    number = numbering.begin()
    numbering.session = present = ClientSession(b"present")
    numbering.begin()
    assert numbering.may_renumber(number, DEFINITE)
    numbering.end(number)
    assert (numbering.session, present.lowest) == (present, 1)
