"""Keys with a ttl over HTTP: writes, reads, lists and watches."""

import asyncio
import time
from contextlib import aclosing
from datetime import timedelta
from types import SimpleNamespace

import httpx
import pytest

from harness.waiting import TIMEOUT_SECONDS, until
from rafthttp.kv import reads
from rafthttp.kv.client import KVClient
from rafthttp.kv.state import KeyValues

HOUR_NS = 3600 * 10**9


@pytest.fixture
def short_slots(monkeypatch):
    for module in ("expiring", "log_clock"):
        monkeypatch.setattr(f"rafthttp.state.{module}.SLOT_NS", 10_000_000)


@pytest.fixture
def no_removal(monkeypatch):
    """Expired keys stay in the state, and only reads move its clock."""
    monkeypatch.setattr(KeyValues, "has_removal", lambda *_: False)
    monkeypatch.setattr(KeyValues, "removal", lambda _, least, __: (KeyValues.expire, ([], least)))


async def expired_unnoticed(node, *keys):
    for key in keys:
        await node.call(KeyValues.put_with_ttl, key, b"old", 1000)
    await until(lambda: time.time_ns() > node.state.expires_at[keys[-1]], "the deadline")
    assert not node.state.has_expired(keys[-1], node.state.clock_ns)


async def expire_together(node, keys):
    for key in keys:
        await node.call(KeyValues.put_with_ttl, key, b"", HOUR_NS)
    await node.open_session()  # so that the entry before the removal is no command
    await node.call(KeyValues.expire, keys, node.state.clock_ns + HOUR_NS)


@pytest.mark.slow
async def test_a_ttl_is_read_as_people_type_it_and_bad_ones_are_refused(services, http):
    async with services() as (member,), http(member) as client, KVClient(member.url) as typed:
        for text, seconds in {"30": 30, "90.5": 90.5, "30s": 30, "2h": 7200, "1m+30s": 90}.items():
            put = await client.put(f"/kv/a?ttl={text}", content=b"v")
            assert (put.status_code, float(put.headers["expires-in"])) == (204, seconds)
            assert 0 < float((await client.head("/kv/a")).headers["expires-in"]) <= seconds
        for name in ("TTL", "Ttl", "%54TL"):
            await client.put(f"/kv/{name}?{name}=30")
            assert 0 < float((await client.head(f"/kv/{name}")).headers["expires-in"]) <= 30
        for ttl in (timedelta(hours=2), "2h", 7200):
            assert await typed.put("a", b"v", ttl=ttl)
            assert member.node.state.expires_at["a"] - member.node.state.clock_ns == 2 * HOUR_NS
        assert not await typed.put("a", b"other", ttl=30, if_none_match="*")
        await client.put("/kv/a", content=b"kept")
        assert (await client.post("/kv/a?ttl=30")).status_code == 405
        bad = ["0", "-1", "nan", "inf", "", "soon", "1e99", "1&ttl=1", "1&TTL=2", "9" * 5000 + "s"]
        for method, target in [
            *[("PUT", f"/kv/a?ttl={text}") for text in bad],
            *[(method, "/kv/a?ttl=30") for method in ("GET", "DELETE")],
            *[("GET", "/kv?ttl=30"), ("PUT", "/kv/a?ttl"), ("PUT", "/kv/a?%74tl")],
        ]:
            refused = await client.request(method, target)
            assert refused.status_code == 400, target
            assert "ttl" in refused.json()["error"]
        for ttl in (0, timedelta(0), timedelta.max, float("nan"), True, ""):
            with pytest.raises(ValueError, match="ttl"):
                await typed.put("a", b"", ttl=ttl)
        got = await client.get("/kv/a")
        assert (got.content, got.headers.get("expires-in")) == (b"kept", None)


@pytest.mark.slow
async def test_a_repeated_put_keeps_its_deadline_and_must_have_the_same_ttl(services, http):
    async with services() as (member,), http(member, headers={"Idempotency-Key": "k"}) as client:
        await client.put("/kv/a?ttl=60")
        first = dict(member.node.state.expires_at)
        targets = "/kv/a?ttl=1m", "/kv/a?ttl=61", "/kv/a"
        assert [(await client.put(one)).status_code for one in targets] == [204, 422, 422]
        assert member.node.state.expires_at == first


@pytest.mark.slow
@pytest.mark.usefixtures("no_removal")
async def test_an_expired_key_is_missing_before_it_is_removed(services, http):
    async with services() as (member,), http(member) as client:
        node = member.node
        for consistency in ("stale", "linearizable"):
            for method, path in (("GET", "/kv/a"), ("HEAD", "/kv/a"), ("GET", "/kv")):
                await expired_unnoticed(node, "a")
                got = await client.request(method, path, params={"consistency": consistency})
                assert got.json()["keys"] == [] if path == "/kv" else got.status_code == 404
                is_in_log = node.state.has_expired("a", node.state.clock_ns)
                assert is_in_log == (consistency == "linearizable")
        last = node.raft.last_index
        assert (await client.get("/kv/a")).status_code == 404
        assert node.raft.last_index == last
        for header, status in (("If-Match", 412), ("If-None-Match", 204)):
            await expired_unnoticed(node, "a")
            assert (await client.put("/kv/a", headers={header: "*"})).status_code == status
        assert (await client.get("/kv/a")).status_code == 200


@pytest.mark.slow
@pytest.mark.usefixtures("no_removal")
async def test_a_page_passes_over_a_bounded_number_of_expired_keys(services, http, monkeypatch):
    monkeypatch.setattr(reads, "_SKIPPED_MAX", 3)
    async with services() as (member,), http(member) as client, KVClient(member.url) as typed:
        for key in "acdz":
            await typed.put(key, b"")
        await expired_unnoticed(member.node, *"befghijkl")
        pages = [(await client.get(f"/kv?limit=2&after={after}")).json() for after in ("", *"dj")]
        found = [([one["key"] for one in page["keys"]], page["next"]) for page in pages]
        assert found == [(["a", "c"], "c"), ([], "j"), (["z"], None)]


@pytest.mark.wide
@pytest.mark.usefixtures("short_slots")
async def test_an_idle_cluster_removes_a_key_and_a_watch_reports_it(services):
    async with services(2) as members, KVClient(members[1].url) as client:
        async with asyncio.timeout(TIMEOUT_SECONDS), aclosing(client.watch("app/")) as events:
            await anext(events)
            for key in ("other", "app/a"):
                await client.put(key, b"v", ttl=0.02)
            seen = [await anext(events) for _ in range(2)]
        assert [(one.type, one.key, one.value, one.expired) for one in seen] == [
            ("put", "app/a", b"v", False),
            ("delete", "app/a", None, True),
        ]
        await until(lambda: not any(one.node.state.values for one in members), "all are removed")


@pytest.mark.usefixtures("short_slots")
async def test_long_keys_are_removed_although_log_entries_are_small(services):
    async with services(config={"entry_size_bytes_max": 16 << 10}) as (member,):
        node = member.node
        for number in range(20):
            await node.call(KeyValues.put_with_ttl, f"{number:4096}", b"", HOUR_NS)
        await node.call(KeyValues.expire, [], node.state.clock_ns + 2 * HOUR_NS)
        await until(lambda: not node.state.values, "all are removed")


@pytest.mark.slow
@pytest.mark.usefixtures("short_slots")
async def test_writes_to_expired_keys_do_not_keep_an_earlier_one_from_being_removed(
    services, monkeypatch
):
    async with services() as (member,):
        node, clock = member.node, reads.clock_of(member.node)
        call = clock._calls.call

        async def overtaken(function, args, *rest):
            if function is KeyValues.expire and "busy" in args[0]:
                await call(KeyValues.put_with_ttl, ("busy", b"", HOUR_NS), {})
                try:
                    return await call(function, args, *rest)
                finally:
                    await call(KeyValues.expire, ([], node.state.clock_ns + 2 * HOUR_NS), {})
            return await call(function, args, *rest)

        for key in ("quiet", "busy"):
            await node.call(KeyValues.put_with_ttl, key, b"", HOUR_NS)
        monkeypatch.setattr(
            clock, "_calls", SimpleNamespace(call=overtaken, read_index=node.read_index)
        )
        await node.call(KeyValues.expire, [], node.state.clock_ns + 2 * HOUR_NS)
        await until(lambda: "quiet" not in node.state.values, "the quiet key is removed")


class Cut(KVClient):
    """The first stream of its watch ends after two events."""

    cuts = 0

    async def _send(self, request):
        response = await super()._send(request)
        if self.cuts or "watch" not in request.url.params:
            return response
        self.cuts += 1
        async with aclosing(response), aclosing(response.aiter_lines()) as lines:
            text = "".join([await anext(lines) + "\n" for _ in range(6)])
        kind = {"content-type": "text/event-stream"}
        return httpx.Response(200, headers=kind, content=text.encode(), request=request)


@pytest.mark.slow
async def test_a_watch_that_is_cut_among_expired_keys_loses_none(services):
    keys = ["k1", "other", "k2", 'k3",\n\n', "k4"]
    wanted = [key for key in keys if key != "other"]
    async with (
        services() as (member,),
        Cut(member.url) as client,
        asyncio.timeout(TIMEOUT_SECONDS),
    ):

        async def following(after, count):
            async with aclosing(client.watch("k", after=after)) as events:
                return [await anext(events) for _ in range(count)]

        await expire_together(member.node, keys)
        last_put = member.node._typed.fsm.history.after(0)[-2]
        await expire_together(member.node, keys)
        seen = await following(last_put, 12)
        assert client.cuts == 1
        assert [one.key for one in seen] == 3 * wanted
        assert [one.expired for one in seen] == 4 * [True] + 4 * [False] + 4 * [True]
        assert await following(seen[1].index, 12) == seen
        assert await following(seen[3].index, 8) == seen[4:]
