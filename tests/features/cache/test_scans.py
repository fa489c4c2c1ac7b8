"""Scans find the keys that match a pattern, in bounded steps."""

import pytest

from harness.servers.typed_nodes import Empty
from harness.waiting import until
from rafthttp import Node, OverloadedError
from rafthttp.features.cache import scans
from rafthttp.features.cache.requests import CacheRequests
from rafthttp.features.cache.scans import Scanner, escaped

KEYS = ["", "a", "ab", "abab", "b", "c", "a*", "a\nb", "[", "^", "-"]


@pytest.mark.parametrize(
    ("pattern", "found"),
    [
        ("*", KEYS),
        ("", [""]),
        ("a*b", ["ab", "abab", "a\nb"]),
        ("*b*b", ["abab"]),
        ("a?", ["ab", "a*"]),
        (r"a\*", ["a*"]),
        ("[b-a]", ["a", "b"]),
        ("[^a-c]", ["[", "^", "-"]),
        (r"[a\-c]", ["a", "c", "-"]),
        ("[]", []),
        ("[", []),
        ("[a-b", ["a", "b"]),
        ("[a-]", ["a", "-"]),
        pytest.param("[" * 50_000, ["["], id="many brackets"),
        *((escaped(key), [key]) for key in KEYS),
    ],
)
def test_patterns_are_those_of_redis(pattern, found):
    scanner = Scanner(CacheRequests(), pattern)
    assert all(key.startswith(scanner.request().operation.prefix) for key in found)
    assert scanner.take((1, 0, KEYS)) == found


async def test_a_scan_finds_each_key_that_stays_while_others_change(monkeypatch):
    monkeypatch.setattr(scans, "STEP_KEYS_MAX", 3)
    async with Node(Empty) as node:
        cache, keys = node.cache, [f"k{number}" for number in range(10)]
        await cache.set_many(dict.fromkeys([*keys, "other"], 1))
        scanner, steps = Scanner(CacheRequests(), "k*"), []
        while not scanner.is_done:
            steps.append(scanner.take(await cache.internals.run(scanner.request())))
            await cache.delete_many([*steps[-1], "k7"])
            await cache.touch("k4", 60)
            await cache.touch("k8", 1e-9)
        assert steps == [keys[:3], keys[3:6], ["k6"], ["k9"]]


async def test_a_scan_that_a_member_has_dropped_begins_anew_but_not_for_ever(monkeypatch):
    monkeypatch.setattr(scans, "STEP_KEYS_MAX", 1)
    monkeypatch.setattr(scans, "_IDLE_SECONDS", 0)
    async with Node(Empty) as node:
        await node.cache.set_many({"a": 1, "b": 1})

        async def step(scanner):
            await until(
                lambda: not node._runner.running.features.by_name["cache"]._scans._lists, "idle"
            )
            return scanner.take(await node.cache.internals.run(scanner.request()))

        scanner = Scanner(CacheRequests(), "*")
        assert [await step(scanner) for _ in range(6)] == [["a"]] * 6
        with pytest.raises(OverloadedError, match="is incomplete"):
            await step(scanner)


async def test_one_scan_too_many_is_refused_and_the_others_go_on(monkeypatch):
    monkeypatch.setattr(scans, "STEP_KEYS_MAX", 1)
    monkeypatch.setattr(scans, "_KEPT_KEYS_MAX", 4)
    async with Node(Empty) as node:
        await node.cache.set_many({"a": 1, "b": 1})
        *others, last = (Scanner(CacheRequests(), "*") for _ in range(3))

        async def step(scanner):
            return scanner.take(await node.cache.internals.run(scanner.request()))

        assert [await step(one) for one in others] == [["a"], ["a"]]
        with pytest.raises(OverloadedError, match="too many scans"):
            await step(last)
        assert [await step(one) for one in (*others, last)] == [["b"], ["b"], ["a"]]
