"""Chords, with a real member. The tests return parts as a worker does."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from celery.app.task import Context
from celery.exceptions import ChordError
from kombu.exceptions import OperationalError

from harness.queues import celery_results
from harness.queues.celery_results import app_with
from rafthttp.contrib.celery.chords import read_all
from rafthttp.features.cache import feature

member = celery_results.member
pytestmark = pytest.mark.usefixtures("member")


class Chord:
    """`sent` has the argument of each callback. Sending first raises the `errors`."""

    def __init__(self, size, **options):
        self.app = app = app_with(result_backend_transport_options=options)
        self.sent, self.errors = [], []
        app.send_task = self._send
        self.body = app.signature("total")
        self.result = self.body.freeze()
        if size:
            app.backend.set_chord_size("g", size)

    def _send(self, _name, args, *_, **__):
        if self.errors:
            raise self.errors.pop()
        self.sent.append(args[0])

    def request(self, name, index=None):
        return Context(id=name, group="g", group_index=index, chord=dict(self.body))

    def returns(self, name, value, index=None):
        self.app.backend.mark_as_done(name, value, self.request(name, index))


@pytest.mark.slow
def test_a_part_that_runs_twice_counts_once_and_nothing_is_left(member):
    chord = Chord(0)
    chord.returns("c", 3, 2)
    chord.returns("c", 3, 2)
    chord.returns("a", 1, 0)
    chord.app.backend.set_chord_size("g", 3)
    chord.returns("a", 1, 0)
    assert chord.sent == []
    chord.returns("b", 2, 1)
    chords = member.cache.namespace("celery/chords")
    assert chords.internals.run(chords._requests.clear()) == 0
    chord.returns("b", 2, 1)
    assert chord.sent == [[1, 2, 3]]


@pytest.mark.slow
def test_parts_that_return_at_once_send_one_callback():
    chord, numbers = Chord(4), [0, 1, 2, 3] * 3
    with ThreadPoolExecutor(12) as threads:
        list(threads.map(chord.returns, map(str, numbers), numbers, numbers))
    assert chord.sent == [[0, 1, 2, 3]]


@pytest.mark.slow
def test_a_nested_chord_needs_no_result_that_can_be_evicted(member):
    chord = Chord(3)
    a, b, c = map(chord.app.AsyncResult, "abc")
    chord.app.backend.apply_chord(("g", [a, chord.app.GroupResult("h", [b, c])]), chord.body)
    for name in "cba":
        member.cache.namespace("celery/results").clear()
        chord.returns(name, name.upper())
    assert chord.sent == [["A", ["B", "C"]]]


@pytest.mark.slow
def test_a_chord_waits_for_a_task_that_was_added():
    chord = Chord(1)
    for _ in range(2):
        chord.app.backend.add_to_chord("g", chord.app.AsyncResult("b"))
    chord.returns("a", 1, 0)
    chord.returns("b", 2, 0)
    assert chord.sent == [[1, 2]]


@pytest.mark.slow
def test_the_callback_is_sent_after_its_worker_has_ended_or_the_broker_was_away():
    chord = Chord(1)
    chord.errors = [OperationalError(), SystemExit()]
    with pytest.raises(SystemExit):
        chord.returns("a", 1)
    chord.returns("a", 1)
    assert chord.sent == [[1]]


@pytest.mark.slow
def test_a_failed_part_fails_the_chord_once_all_have_returned():
    chord = Chord(2)
    chord.app.backend.mark_as_failure("a", KeyError("why"), request=chord.request("a"))
    assert chord.result.state == "PENDING"
    chord.returns("b", 2)
    with pytest.raises(ChordError, match=r"Dependency a raised KeyError\('why'\)"):
        chord.result.get(timeout=0)
    assert chord.sent == []


@pytest.mark.slow
def test_a_part_without_room_fails_its_chord_and_evicts_no_other():
    waiting = Chord(0, chords_size_max="4KiB")
    waiting.app.backend.set_chord_size("other", 2)
    first, second = (Context(waiting.request(name).__dict__, group="other") for name in "xy")
    waiting.app.backend.mark_as_done("x", 1, first)
    chord = Chord(1, chords_size_max="4KiB")
    chord.returns("a", "x" * 4000)
    with pytest.raises(ChordError, match="chords_size_max"):
        chord.result.get(timeout=0)
    waiting.app.backend.mark_as_done("y", 2, second)
    assert waiting.sent == [[1, 2]]


@pytest.mark.slow
def test_a_chord_fails_if_a_part_has_expired(member):
    chord = Chord(2)
    chord.returns("a", 1)
    assert member.cache.namespace("celery/chords").delete("chord-unlock-g/parts#0")
    chord.returns("b", 2)
    with pytest.raises(ChordError, match="expired"):
        chord.result.get(timeout=0)


def test_values_that_exceed_one_answer_are_read_in_several(member, monkeypatch):
    monkeypatch.setattr(feature, "_ANSWER_SIZE_BYTES_MAX", 300)
    member.cache.set_many(values := {str(number): "x" * 100 for number in range(5)})
    assert read_all(member.cache, [*values, "missing"]) == values
