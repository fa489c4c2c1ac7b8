"""`GET /kv?watch`: its events, how it resumes, and when it ends."""

import asyncio
import json
import math
import random
import signal
import subprocess
import tracemalloc
from collections import Counter
from contextlib import AsyncExitStack, aclosing
from pathlib import Path
from typing import Any

import pytest

from harness.pages import assert_shows, block
from harness.processes.program import Program
from harness.servers.processes import command, serve_cluster
from harness.waiting import PROMPT_SECONDS_MAX, TIMEOUT_SECONDS, until
from rafthttp.http import Tokens
from rafthttp.kv import watch
from rafthttp.kv.client import KVClient
from rafthttp.kv.state import KeyValues
from rafthttp.state import changes


@pytest.mark.slow
async def test_the_stream_is_as_the_documentation_shows(services: Any, http: Any) -> None:
    async with services() as (member,), http(member) as client:
        async with client.stream("GET", "/kv?watch&prefix=app/") as response:
            lines = response.aiter_lines()
            first = await anext(lines)
            await client.put("/kv/app/colour", content=b"red")
            await client.put("/kv/other")
            await client.put("/kv/app/colour", headers={"If-None-Match": "*"})
            await client.delete("/kv/app/colour")
            text = "\n".join([first, *[await anext(lines) for _ in range(8)]])
        assert_shows(block("docs/embed/key-value.md", '"reset"'), text)
        await until(lambda: not member.node._typed.fsm.waiters._futures, "the watch has ended")
        assert (await client.get("/kv?watch", headers={"Last-Event-ID": "x"})).status_code == 400


@pytest.mark.slow
async def test_a_watch_ends_when_its_token_is_revoked(services, http, tmp_path, monkeypatch):
    monkeypatch.setattr("rafthttp.http.security.secret_files.FOLLOW_SECONDS", 0.01)
    staying, revoked = ({"Authorization": f"Bearer {letter * 16}"} for letter in "sr")
    (tmp_path / "tokens").write_text("s" * 16 + "\n" + "r" * 16)
    tokens = Tokens.read(tmp_path / "tokens")
    following = asyncio.create_task(tokens.follow())
    async with (
        services(token=tokens) as (member,),
        http(member) as client,
        client.stream("GET", "/kv?watch", headers=revoked) as response,
    ):
        lines = response.aiter_lines()
        while "reset" not in await anext(lines):
            pass
        (tmp_path / "tokens").write_text("s" * 16)
        await until(lambda: tokens.client(revoked["Authorization"]) is None)
        assert (await client.put("/kv/a", headers=staying)).status_code == 204
        assert not [line async for line in lines if line.startswith("data")]
    following.cancel()


@pytest.mark.wide
async def test_a_watch_resumes_on_another_node(services: Any) -> None:
    values = {"a\n\n\u2028": b"\xff\n\n", "empty": b"", "large": bytes(65 << 10)}
    async with services(3) as (_, _, n3), KVClient([n3.url]) as client:
        async with aclosing(client.watch()) as events:
            assert (await anext(events)).type == "reset"
            await n3.node.stop()
            for key, value in values.items():
                await client.put(key, value)
            seen = [await anext(events) for _ in values]
        assert {event.key: event.value for event in seen} == {**values, "large": None}
        async with aclosing(client.watch(after=seen[0].index)) as events:
            assert await anext(events) == seen[1]
        async with aclosing(client.watch(after=999)) as events:
            assert (await anext(events)).type == "reset"


@pytest.mark.wide
async def test_a_client_with_a_hundred_watches_can_still_write(services: Any) -> None:
    async with (
        services() as (member,),
        KVClient([member.url], timeout=5) as client,
        AsyncExitStack() as stack,
    ):
        watches = [await stack.enter_async_context(aclosing(client.watch())) for _ in range(101)]
        for events in watches:
            assert (await anext(events)).type == "reset"
        await client.put("a", b"1")
        assert {(await anext(events)).key for events in watches} == {"a"}


@pytest.mark.wide
async def test_a_quiet_watch_gets_the_last_index_and_ends_without_a_quorum(
    services: Any, http: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watch, "_CONFIRM_SECONDS", 0.05)
    async with services(2, call_timeout=0.7) as (n1, n2), http(n1) as client:
        async with (
            asyncio.timeout(TIMEOUT_SECONDS),
            client.stream("GET", "/kv?watch&prefix=quiet") as response,
        ):
            lines = response.aiter_lines()
            await anext(lines)
            await client.put("/kv/other")
            while await anext(lines) != f"id: {n1.node.raft.applied_index}":
                pass
            await n2.node.raft.shutdown()
            assert not [line async for line in lines if line.startswith("data")]
        assert (await client.get("/kv?watch")).status_code == 503


@pytest.mark.slow
async def test_writes_without_an_event_cause_no_reset(
    services: Any, http: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watch, "_CONFIRM_SECONDS", 0.05)
    monkeypatch.setattr("rafthttp.state.replica.history.COMMANDS_MAX", 4)
    async with services() as (member,), http(member) as client, asyncio.timeout(TIMEOUT_SECONDS):
        async with client.stream("GET", "/kv?watch") as response:
            lines = response.aiter_lines()
            while "reset" not in await anext(lines):
                pass
            for _ in range(8):
                assert (await client.put("/kv/a", headers={"If-Match": "*"})).status_code == 412
            last = member.node.raft.applied_index
            while (line := await anext(lines)) != f"id: {last}":
                assert "reset" not in line
            assert not await anext(lines)
        await client.put("/kv/a")
        async with KVClient([member.url]) as other, aclosing(other.watch(after=last)) as events:
            assert (await anext(events)).type == "put"


@pytest.mark.wide
async def test_the_command_misses_nothing_when_its_node_is_killed(tmp_path: Path) -> None:
    with serve_cluster(tmp_path, 3) as cluster:
        cluster.start_all()
        urls = [node.url for node in cluster.nodes]
        watcher = Program(command("kv", "watch", "--url", urls[0]), stdout=subprocess.PIPE)
        assert watcher.stdout is not None
        try:
            async with asyncio.timeout(TIMEOUT_SECONDS), KVClient(urls) as client:
                assert b"reset" in await asyncio.to_thread(watcher.stdout.readline)
                for number in range(40):
                    await client.put(str(number), b"v")
                    if number == 20:
                        cluster.nodes[0].kill()
                for number in range(40):
                    assert json.loads(await asyncio.to_thread(watcher.stdout.readline))[
                        "key"
                    ] == str(number)
            for node in cluster.nodes[1:]:
                node.terminate()
        finally:
            watcher.send_signal(signal.SIGINT)
            await asyncio.to_thread(watcher.communicate)
        assert "Traceback" not in cluster.logs(), "the open stream held up a stop"


@pytest.mark.slow
async def test_watches_leave_half_of_the_connections_to_others(
    services: Any, http: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watch, "clients_max", lambda: 2)
    async with services() as (member,), http(member) as client:

        async def status() -> int:
            async with client.stream("GET", "/kv?watch") as response:
                return int(response.status_code)

        async with client.stream("GET", "/kv?watch") as first:
            assert (first.status_code, await status()) == (200, 503)
        async with asyncio.timeout(TIMEOUT_SECONDS):
            while await status() != 200:
                pass


async def test_a_watch_ends_when_its_client_is_closed(services: Any) -> None:
    async with services() as (member,), asyncio.timeout(PROMPT_SECONDS_MAX):
        async with KVClient([member.url]) as client:
            events = client.watch()
            await anext(events)
            waiting = asyncio.ensure_future(anext(events))
            await client.get("a")
        with pytest.raises(RuntimeError, match="closed"):
            await waiting


@pytest.mark.slow
async def test_watches_that_begin_among_writes_get_each_later_write_once(
    services: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watch, "_CONFIRM_SECONDS", 0.005)

    async def follow() -> list[int]:
        async with aclosing(client.watch()) as events:
            seen = [(await anext(events)).index]
            begun.append(seen[0])
            while (event := await anext(events)).type != "delete":
                seen.append(event.index)
            return seen

    begun: list[int] = []
    async with services() as (member,), KVClient([member.url]) as client:
        followers: list[asyncio.Task[list[int]]] = []
        written: list[int] = []
        while len(begun) < 10:
            await client.put("a", b"")
            written.append(member.node.raft.applied_index)
            if len(followers) < 10:
                followers.append(asyncio.create_task(follow()))
        await client.delete("a")
        for seen in await asyncio.gather(*followers):
            assert seen == written[written.index(seen[0]) :]


@pytest.mark.slow
async def test_a_head_request_ends_and_frees_its_connection(services: Any, http: Any) -> None:
    async with services() as (member,), http(member) as client:
        response = await client.head("/kv?watch")
        assert response.headers["content-type"].startswith("text/event-stream")
        assert (await client.put("/kv/a")).status_code == 204  # on the same connection


@pytest.mark.slow
async def test_watches_copy_no_large_value(services: Any) -> None:
    value = bytes(1 << 20)
    async with services() as (member,), KVClient([member.url]) as client, AsyncExitStack() as stack:
        watches = [
            await stack.enter_async_context(aclosing(client.watch(prefix=prefix)))
            for prefix in ("a", "b") * 15
        ]
        for events in watches:
            await anext(events)
        tracemalloc.start()
        try:
            await client.put("a", value)
            assert {(await anext(events)).key for events in watches[::2]} == {"a"}
            assert tracemalloc.get_traced_memory()[1] < 12 * len(value)
        finally:
            tracemalloc.stop()


async def expiry_events(node, keys, prefixes):
    """Let one entry remove keys while watches wait. Return the keys that each of them reports."""

    async def follow(prefix):
        found = []
        async with aclosing(watch._events(node, prefix, after, lambda: True)) as events:
            async for text in events:
                for line in text.splitlines():
                    if line.startswith(b"data:"):
                        found.append(json.loads(line[5:])["key"])
                        if found[-1] == prefix + "end":
                            return found[:-1]
        pytest.fail("the watch has ended early")

    hour_ns = 3600 * 10**9
    await asyncio.gather(*[node.call(KeyValues.put_with_ttl, key, b"", hour_ns) for key in keys])
    after, groups = node._typed.fsm.history.index, node._typed.changes._readers
    async with asyncio.timeout(TIMEOUT_SECONDS), asyncio.TaskGroup() as group:
        tasks = [group.create_task(follow(prefix)) for prefix in prefixes]
        await until(
            lambda: sum(len(one._waiting) for one in groups.values()) == len(tasks),
            "the watches wait",
        )
        await node.call(KeyValues.expire, keys, node.state.clock_ns + hour_ns)
        await asyncio.gather(*[node.call(KeyValues.delete, one + "end") for one in prefixes])
    return [[key for key in task.result() if not key.endswith("end")] for task in tasks]


@pytest.mark.slow
async def test_an_expiry_in_any_order_reaches_exactly_the_watches_of_its_keys(services):
    rng = random.Random(0)

    def text(least):
        return "".join(rng.choices("ab/\xe9\uffff\U0010ffff", k=rng.randint(least, 3)))

    async with services() as (member,):
        for count in (0, 1, 5, 80):
            keys = list(dict.fromkeys(text(1) for _ in range(count)))
            prefixes = ["", *keys[:5], *[text(0) for _ in range(20)]]
            assert await expiry_events(member.node, keys, prefixes) == [
                sorted(key for key in keys if key.startswith(prefix)) for prefix in prefixes
            ]


@pytest.mark.slow
async def test_a_watch_looks_at_few_keys_of_an_expiry_and_copies_none(services, monkeypatch):
    work = Counter()

    def counted(name):
        def method(*args):
            work["looks"] += 1
            return getattr(str, name)(*args)

        return method

    class Key(str):
        __slots__ = ()
        __lt__, __getitem__, startswith = map(counted, ("__lt__", "__getitem__", "startswith"))

    unpack, copy, ends = changes.unpack, changes._copy, watch._expiry_ends

    def unpack_counted_keys(data):
        values = unpack(data)
        if "keys" in values:
            values["keys"] = list(map(Key, values["keys"]))
        return values

    monkeypatch.setattr(changes, "unpack", unpack_counted_keys)
    monkeypatch.setattr(changes, "_copy", lambda *args: work.update(["copies"]) or copy(*args))
    monkeypatch.setattr(watch, "_expiry_ends", lambda keys: ends(tuple(map(str, keys))))
    keys = [f"{number:03}/" for number in range(512)]
    prefixes = [*keys[::16], *[f"{number}/other" for number in range(32)]]
    async with services() as (member,):
        found = await expiry_events(member.node, keys[::-1], prefixes)
    assert found == [[key] for key in keys[::16]] + 32 * [[]]
    assert len(keys) <= work["looks"] <= len(keys) + len(prefixes) * 4 * math.log2(len(keys))
    assert work["copies"] == 0
