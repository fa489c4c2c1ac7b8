"""Which calls of a client wait for which, with scripted members and in virtual time."""

import asyncio
import time
from contextlib import asynccontextmanager, suppress

import pytest

from harness.clocks.virtual_time import in_virtual_time
from harness.servers.streaming_clients import Tally
from rafthttp import Outcome, OverloadedError, RaftError, TimedOutError
from rafthttp.client import full_link
from rafthttp.client.attempts import AnswerTooLargeError
from rafthttp.client.feature_call import SendableUse
from rafthttp.client.invocation import Invocation
from rafthttp.client.sender import Sender
from rafthttp.client.settings import ClientSettings
from rafthttp.features.locks.requests import RenewAll
from rafthttp.features.probes import CONFIRMED_READ
from rafthttp.features.queues import calls, operations, records
from rafthttp.http.outgoing.attempt_limit import find_limit
from rafthttp.http.outgoing.dial import dial_tcp
from rafthttp.member.operations.client_format import Open
from rafthttp.raft.errors import ForwardError
from rafthttp.state.sessions.client import ClientSession
from rafthttp.state.sessions.patience import FAIL_FAST

FIRST = "10.0.0.1:80"
SECOND = "10.0.0.2:80"
ATTEMPT = 2.0
TIMEOUT = 10.0
LARGE = 200_000


def now():
    return asyncio.get_running_loop().time()


def silence():
    error = ForwardError("no answer", outcome=Outcome.UNKNOWN)
    error.__cause__ = TimeoutError()
    return error


async def answer_after(delay_seconds, seconds):
    """Wait as a connection does, for an answer that takes so long."""
    limit = find_limit()
    answer_at = now() + delay_seconds
    seconds_left = limit.start(seconds, 100)
    while seconds_left > 1e-6:
        if now() + seconds_left >= answer_at:
            await asyncio.sleep(answer_at - now())
            limit.note_answered(100)
            return b"done"
        await asyncio.sleep(seconds_left)
        seconds_left = limit.seconds_to_wait()
    raise silence()


class Client:
    """Its two members answer as `serve(address, request, seconds)` does."""

    def __init__(self, serve):
        settings = ClientSettings(
            [FIRST, SECOND], None, None, "/raft", None, TIMEOUT, dial=dial_tcp()
        )
        self.sender = Sender(settings)
        self.sender.numbering.session = ClientSession(bytes(16))
        self.sender._needs_greeting = lambda _: False
        self.sender._send_once = self._note
        self.began = now()
        self.attempts = []
        self._serve = serve
        self._tasks = []

    def _note(self, address, request, seconds):
        if request is CONFIRMED_READ:
            return asyncio.sleep(0)
        self.attempts.append((address, request, now() - self.began))
        return self._serve(address, request, seconds)

    @property
    def addresses(self):
        return {address for address, _, _ in self.attempts}

    def start(self, work):
        self._tasks.append(asyncio.ensure_future(work))
        return self._tasks[-1]

    def call(self, function, argument=b"", **options):
        call = Invocation(function, (argument,), {}, None, **options)
        return self.start(self.sender.send_call(call, time.monotonic() + TIMEOUT))

    def read(self, argument=b"", **options):
        return self.call(Tally.echo, argument, **options)

    def write(self, argument=b""):
        return self.call(Tally.add, argument)

    async def close(self):
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await self.sender.close()


@asynccontextmanager
async def client_of(serve):
    client = Client(serve)
    try:
        yield client
    finally:
        await client.close()


def has(request, word):
    return word in getattr(request, "arguments", b"")


def serve_in_turn(seconds_each):
    """Return a member that answers one call after the other."""
    free_at = now()

    def serve(_address, _request, seconds):
        nonlocal free_at
        free_at = max(free_at, now()) + seconds_each
        return answer_after(free_at - now(), seconds)

    return serve


def make_work():
    work = operations.Update(
        records.CLAIM_PREFIX + "a", 1, 1, None, [], ["queue"], False, 1, False, False
    )
    return SendableUse(calls.QueueCall(work, int | None))


PASSING = {
    "lock": lambda client: client.sender.send(RenewAll([1]), TIMEOUT),
    "consumer": lambda client: client.sender.send_in_background(
        make_work(), FAIL_FAST, is_renewal=True
    ),
    "probe": lambda client: client.sender.try_member(FIRST, Open(), ATTEMPT),
    "stale query": lambda client: client.read(is_stale=True),
}


@pytest.mark.slow
@pytest.mark.parametrize("kind", PASSING)
@in_virtual_time
async def test_renewals_probes_and_stale_queries_pass_full_windows(kind):
    delay_seconds = 100
    async with client_of(lambda _, __, seconds: answer_after(delay_seconds, seconds)) as client:
        client.sender.traffic._answer_size.note(100)
        for _ in range(70):
            client.read()
            client.write()
            client.write(bytes(600))
            client.start(client.sender.send(Open(), TIMEOUT))
        await asyncio.sleep(0.5)
        load = client.sender.traffic._loads[FIRST]
        assert all(
            window.waiting_bytes for window in (load._queries, load._commands, load.requests)
        )
        delay_seconds = 0
        async with asyncio.timeout(0.01):
            await PASSING[kind](client)
        assert client.attempts[-1][2] >= 0.5
        assert client.addresses == {FIRST}


@pytest.mark.parametrize("kind", ["read", "write"])
@in_virtual_time
async def test_calls_behind_others_that_get_answers_are_sent_once(kind):
    async with client_of(serve_in_turn(0.06)) as client:
        await asyncio.gather(*(getattr(client, kind)() for _ in range(100)))
        assert now() - client.began > 2 * ATTEMPT
        assert (client.addresses, len(client.attempts)) == ({FIRST}, 100)


@pytest.mark.parametrize("frozen_at", [0, 1, 3])
@in_virtual_time
async def test_waiting_queries_leave_a_frozen_member_one_attempt_after_its_last_answer(frozen_at):
    last_answer_at = now() + frozen_at + 0.001
    free_at = now()

    def serve(address, _request, seconds):
        nonlocal free_at
        if address == SECOND:
            return answer_after(0, seconds)
        free_at = max(free_at, now()) + 0.1
        return answer_after(free_at - now() if free_at <= last_answer_at else 100, seconds)

    async with client_of(serve) as client:
        await asyncio.gather(*(client.read() for _ in range(60)))
        assert now() - client.began == pytest.approx(frozen_at + ATTEMPT, abs=0.05)


@pytest.mark.parametrize(("others_seconds", "left_by"), [(0.01, ATTEMPT), (0.3, ATTEMPT + 0.6)])
@in_virtual_time
async def test_answers_to_later_calls_do_not_hide_a_lost_connection(others_seconds, left_by):
    def serve(address, request, seconds):
        is_lost = address == FIRST and has(request, b"lost")
        return answer_after(100 if is_lost else others_seconds, seconds)

    async with client_of(serve) as client:
        lost = client.write(b"lost")
        while not lost.done():
            await client.write()
        await lost
        _, repeated_at = [at for _, request, at in client.attempts if has(request, b"lost")]
        assert ATTEMPT - 0.01 <= repeated_at <= left_by + 0.01


@pytest.mark.parametrize(("seconds_each", "next_member"), [(0.1, FIRST), (100, SECOND)])
@in_virtual_time
async def test_a_cancelled_call_changes_the_member_only_if_nothing_moved(seconds_each, next_member):
    async with client_of(serve_in_turn(seconds_each)) as client:
        reads = [client.read() for _ in range(30)]
        await asyncio.sleep(1)
        reads[-1].cancel()
        await asyncio.wait(reads[-1:])
        assert client.sender.list_members()[0] == next_member


@in_virtual_time
async def test_a_callers_own_query_does_not_overtake_those_that_wait():
    query = Invocation(Tally.echo, (b"",), {}, None)
    async with client_of(serve_in_turn(0.1)) as client:
        has_room = client.sender.traffic.has_room
        client.sender.traffic._answer_size.note(100)
        reads = [client.read() for _ in range(20)]
        await asyncio.sleep(0.05)
        assert len(client.attempts) < 20
        assert (has_room(FIRST, query), has_room(SECOND, query)) == (False, True)
        await asyncio.gather(*reads)
        assert has_room(FIRST, query)


@in_virtual_time
async def test_after_a_silence_only_two_calls_begin_at_once_at_the_next_member():
    async with client_of(lambda _, __, seconds: answer_after(100, seconds)) as client:
        for _ in range(10):
            client.write()
        await asyncio.sleep(ATTEMPT + 0.5)
        assert [address for address, _, _ in client.attempts] == [FIRST] * 10 + [SECOND] * 2


async def serve_over_slow_link(_address, request, seconds):
    """Carry 5 kB a second. A query with the word `large` has a large answer."""
    limit = find_limit()
    is_answer_large = has(request, b"large")
    if is_answer_large and (limit.answer_bytes_max or LARGE) < LARGE:
        raise AnswerTooLargeError("412", outcome=Outcome.DEFINITE)
    if not (is_answer_large or len(request.arguments) >= LARGE):
        return b"done"
    began = now()
    limit.start(seconds, len(request.arguments))
    limit.watch_request(lambda: int(5000 * (now() - began)))
    while limit.seconds_to_wait() > 1e-6:
        await asyncio.sleep(0.1)
        if is_answer_large:
            limit.note_received(500, LARGE - int(5000 * (now() - began)))
    raise silence()


@pytest.mark.parametrize("kind", ["read", "write"])
@in_virtual_time
async def test_a_full_link_refuses_only_large_transfers_and_only_for_a_while(kind, monkeypatch):
    monkeypatch.setattr(full_link.random, "uniform", lambda _, longest: longest)
    serve = serve_over_slow_link

    def transfer():
        return client.read(b"large") if kind == "read" else client.write(bytes(LARGE))

    async with client_of(lambda *arguments: serve(*arguments)) as client:
        with pytest.raises(RaftError, match="link") as first:
            await transfer()
        assert client.addresses == {FIRST, SECOND}
        expected = {"read": OverloadedError, "write": TimedOutError}[kind]
        assert isinstance(first.value, expected)
        assert first.value.outcome is (Outcome.DEFINITE if kind == "read" else Outcome.UNKNOWN)

        began = now()
        with pytest.raises(OverloadedError, match="link") as second:
            await transfer()
        assert second.value.outcome is Outcome.DEFINITE
        assert now() - began < ATTEMPT
        async with asyncio.timeout(0.01):
            assert await asyncio.gather(client.read(), client.write()) == [b"done"] * 2

        await asyncio.sleep(TIMEOUT)

        async def serve(*_):
            assert find_limit().answer_bytes_max is None
            return b"done"

        assert await transfer() == b"done"


@pytest.mark.parametrize(
    ("first_outcome", "expected"),
    [(Outcome.DEFINITE, OverloadedError), (Outcome.UNKNOWN, TimedOutError)],
)
@in_virtual_time
async def test_a_slow_write_is_refused_only_if_no_member_may_have_it(first_outcome, expected):
    async def serve(address, request, seconds):
        with suppress(ForwardError):
            await serve_over_slow_link(address, request, seconds)
        outcome = first_outcome if address == FIRST else Outcome.DEFINITE
        raise ForwardError("no answer", outcome=outcome) from TimeoutError()

    async with client_of(serve) as client:
        with pytest.raises(expected, match="link") as caught:
            await client.write(bytes(LARGE))
    assert caught.value.outcome is first_outcome
    assert ("Nothing was done" in str(caught.value)) == (first_outcome is Outcome.DEFINITE)


@pytest.mark.parametrize("first_outcome", Outcome)
@in_virtual_time
async def test_a_large_write_fails_over_after_its_link_was_full(first_outcome, monkeypatch):
    monkeypatch.setattr(full_link.random, "uniform", lambda *_: 0)  # no pause
    serve = serve_over_slow_link
    async with client_of(lambda *arguments: serve(*arguments)) as client:
        with pytest.raises(TimedOutError, match="link"):
            await client.write(bytes(LARGE))
        asked = []

        async def serve(address, _request, seconds):
            asked.append(address)
            if len(asked) > 1:
                return b"done"
            await asyncio.sleep(seconds)
            raise ForwardError("no answer", outcome=first_outcome) from TimeoutError()

        assert await client.write(bytes(LARGE)) == b"done"
        assert set(asked) == {FIRST, SECOND}


@in_virtual_time
async def test_a_burst_to_a_distant_member_begins_on_all_connections():
    async with client_of(lambda _a, _r, seconds: answer_after(0.1, seconds)) as client:
        await client.read()
        await asyncio.sleep(2)
        began = now()
        await asyncio.gather(*(client.read() for _ in range(3 * 64)))
        assert now() - began == pytest.approx(3 * 0.1, abs=0.01)


@in_virtual_time
async def test_a_small_answer_overtakes_large_ones_and_a_large_query_is_tried_only_once():
    serve_large = serve_in_turn(0.5)
    kept_back = []

    async def serve(address, request, seconds):
        if not has(request, b"large"):
            return b"done"
        if find_limit().answer_bytes_max is not None:
            kept_back.append(request)
            raise AnswerTooLargeError("412", outcome=Outcome.DEFINITE)
        find_limit().on_answer_size(LARGE)
        return await serve_large(address, request, seconds)

    async with client_of(serve) as client:
        pages = [client.read(b"large") for _ in range(10)]
        await asyncio.sleep(1.1)
        async with asyncio.timeout(0.01):
            assert await client.read(b"small") == b"done"
        assert await asyncio.gather(*pages) == [b"done"] * 10
    assert len(kept_back) == 1


@in_virtual_time
async def test_a_full_window_does_not_refuse_a_command_that_may_be_applied():
    async def refuse(*_):
        raise OverloadedError("too much")

    async with client_of(refuse) as client:
        load = client.sender.traffic._loads[FIRST]
        load.requests.enter = lambda *_: False
        load.requests.wait_while_moving = refuse
        limit = find_limit()
        with pytest.raises(OverloadedError):
            await load.run(load.requests, None, ATTEMPT, limit)
        with pytest.raises(TimedOutError):  # callers take the other class for definite
            await load.run(load.requests, None, ATTEMPT, limit, Outcome.UNKNOWN)
