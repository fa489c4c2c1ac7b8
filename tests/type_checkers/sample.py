"""A user's program for `check_types.py`. Type checkers must report exactly the marked lines."""

from dataclasses import replace
from datetime import datetime, timedelta
from functools import partial
from typing import assert_type

from rafthttp import (
    AsyncClient,
    AutopilotConfig,
    Client,
    Config,
    Lock,
    Node,
    StateMachine,
    command,
    query,
)
from rafthttp.raft import ReloadableConfig


class Seats(StateMachine):
    taken: dict[int, str]

    @command
    def book(self, seat: int, *, by: str) -> int:
        assert_type(self.entry.time, datetime)
        self.taken[seat] = by
        return len(self.taken)

    @query
    def of(self, user: str) -> list[int]:
        return [seat for seat, by in self.taken.items() if by == user]


class Counter(StateMachine):
    value: int

    @command
    def add(self) -> None:
        self.value += 1


def as_a_plain_class() -> None:
    assert_type(Seats().book(1, by="ada"), int)
    Seats().book("1", by="ada")  # mistake: the type of an argument


def with_durations(span: timedelta) -> None:
    config = replace(Config(snapshot_interval=span, disk_timeout=5), election_timeout=span)
    assert_type(config.snapshot_interval, float)
    assert_type(AutopilotConfig(last_contact_threshold=span).last_contact_threshold, float | None)
    reloadable = replace(ReloadableConfig.of(config), heartbeat_timeout=span)
    assert_type(reloadable.heartbeat_timeout, float)
    Config(snapshot_interval=[10])  # mistake: no duration
    Config(snapshot_interval="10s", pending_bytes_max="1MiB")


async def on_a_member() -> str:
    node = assert_type(Node(Seats), Node[Seats])
    assert_type(await node.call(Seats.book, 1, by="ada"), int)
    assert_type(await node.call(Seats.of, "ada"), list[int])
    assert_type(await node.call_once("key", Seats.book, 1, by="ada"), int)
    assert_type(await node.read(), Seats)
    assert_type(node.state, Seats)
    await node.call(Seats.book, "1", by="ada")  # mistake: the type of an argument
    await node.call(Seats.book, 1)  # mistake: a missing argument
    await node.call(Seats.of, "ada", limit=1)  # mistake: an unknown argument
    await node.call(Counter.add)  # mistake: a command of another class
    await node.call_once("key", Seats.book, 1, by=2)  # mistake: the type of an argument
    (await node.read()).taken[1] = 2  # mistake: the type of a field
    return await node.call(Seats.book, 1, by="ada")  # mistake: the type of the result


def with_a_client(client: Client) -> str:
    assert_type(client.call(Seats.of, "ada"), list[int])
    assert_type(client.call_stale(Seats.of, "ada"), list[int])
    assert_type(client.call_once("key", Seats.book, 1, by="ada"), int)
    client.call(Seats.book, "1", by="ada")  # mistake: the type of an argument
    client.call_once("key", Seats.book, 1)  # mistake: a missing argument
    return client.call(Seats.book, 1, by="ada")  # mistake: the type of the result


async def with_an_async_client(client: AsyncClient) -> int:
    assert_type(await client.call(Seats.of, "ada"), list[int])
    assert_type(await client.call_stale(Seats.of, "ada"), list[int])
    assert_type(await client.call_once("key", Seats.book, 1, by="ada"), int)
    await client.call(Seats.book, "1", by="ada")  # mistake: the type of an argument
    await client.call_once("key", Seats.book, 1)  # mistake: a missing argument
    return client.call(Seats.book, 1, by="ada")  # mistake: no await


def with_jobs(node: Node[Seats]) -> None:
    async def report(lock: Lock, due: datetime) -> None: ...

    async def sync(shop: str, lock: Lock, due: datetime) -> None: ...

    def blocking(lock: Lock) -> int:
        return lock.fence

    node.job(cron="@daily", timezone="Europe/London", timeout=timedelta(hours=1))(report)
    node.job(every=timedelta(minutes=10), name="north")(partial(sync, "north"))
    assert_type(node.job(once=True)(blocking)(Lock("job", 1)), int)
    node.job(blocking, name="other")
    node.job(every=60)(blocking)  # mistake: it does not take `due`
    node.job(once=True)(report)  # mistake: it takes `due`
    node.job(every=60, timezone="Europe/London")  # mistake: a time zone without cron
