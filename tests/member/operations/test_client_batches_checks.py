"""A batch skips no check of a version, of the clock or of the leader that a lone call makes."""

from contextlib import asynccontextmanager

import pytest
from msgspec import msgpack

from rafthttp import Node, Outcome, StateMachine, TimedOutError, VersionError, command
from rafthttp.client.feature_call import SendableUse
from rafthttp.features.cache import operations as cache_operations
from rafthttp.features.cache.clock import CacheClock
from rafthttp.features.cache.requests import CacheRequests
from rafthttp.features.queues import calls, records
from rafthttp.features.requests import split_index
from rafthttp.http import ForwardRequest, Principal
from rafthttp.http.headers import Headers
from rafthttp.member.forwarding.format import decode_answers
from rafthttp.member.forwarding.requests import MemberRequests
from rafthttp.state.builtin_client import ClusterClient
from rafthttp.state.since import version_of

CACHE = CacheRequests.of("default", None)
HOUR_SECONDS = 3600


class Empty(StateMachine):
    @command
    def touch(self) -> None:
        pass


class Use(SendableUse):
    def result(self, answer):
        return self._call.result(split_index(answer)[0])


@asynccontextmanager
async def open_node():
    async with Node(Empty, timeout=60) as node:
        await node.cache.set("first", 1, ttl=HOUR_SECONDS)
        yield node


async def ask(node, request):
    """Return the result of a client's request, or raise its error."""
    call = Use(request)
    if call.needs_number:
        call.request_id = (await node.open_session()).begin()
    body = msgpack.encode((60.0, call.request(is_described=True)))
    response = await node.handler.forward(
        ForwardRequest("call", Headers(()), body, Principal("a"), "a")
    )
    (answer,) = decode_answers(response.body, 1)
    if isinstance(answer, Exception):
        raise answer
    return call.result(answer)


async def time_out(*_):
    raise TimedOutError("no quorum has answered", outcome=Outcome.DEFINITE)


@pytest.mark.parametrize(
    ("change", "since"),
    [
        (CACHE.store("a", b"1", None, True), version_of(cache_operations.Store)),
        (calls.put("mail", b"hello"), records.QUEUES_SINCE),
    ],
    ids=["cache", "queues"],
)
async def test_a_change_that_not_all_members_know_is_refused(monkeypatch, change, since):
    async with open_node() as node:
        monkeypatch.setattr(ClusterClient, "has_version", lambda _, version: version < since)
        with pytest.raises(VersionError, match="not all members know"):
            await ask(node, change)


@pytest.mark.parametrize(
    "change",
    [CACHE.store("a", b"1", None, True), calls.put("mail", b"hello")],
    ids=["cache", "queues"],
)
async def test_a_change_waits_for_a_poll_if_the_clock_is_in_doubt(monkeypatch, change):
    async with open_node() as node:
        monkeypatch.setattr(CacheClock, "is_in_doubt", lambda *_: True)
        monkeypatch.setattr(CacheClock, "poll", time_out)
        with pytest.raises(TimedOutError, match="no quorum has answered"):
            await ask(node, change)


async def test_a_read_fails_without_a_read_index(monkeypatch):
    async with open_node() as node:
        monkeypatch.setattr(MemberRequests, "read_index", lambda *_, **__: time_out())
        with pytest.raises(TimedOutError, match="no quorum has answered"):
            await ask(node, CACHE.get("first", None, False))


async def test_the_log_decides_on_a_key_that_may_be_due(monkeypatch):
    async with open_node() as node:
        estimate_ns = CacheClock.estimate_ns
        ahead_ns = 2 * HOUR_SECONDS * 10**9
        monkeypatch.setattr(CacheClock, "estimate_ns", lambda clock: estimate_ns(clock) + ahead_ns)
        monkeypatch.setattr(CacheClock, "catch_up", time_out)
        with pytest.raises(TimedOutError, match="no quorum has answered"):
            await ask(node, CACHE.get("first", None, False))
