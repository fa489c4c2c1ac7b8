"""The cache of real nodes in the overview, the metrics, the log and `rafthttp status`."""

import asyncio
import re

import msgspec
import pytest
from prometheus_client import generate_latest
from prometheus_client.parser import text_string_to_metric_families

from harness.pages import ROOT
from harness.servers.processes import run_cli
from harness.servers.typed_nodes import Empty, EmptyFSM, TypedNodes
from harness.servers.worker_nodes import WorkerNode
from harness.waiting import until
from rafthttp import Node
from rafthttp.cli.commands.status import describe
from rafthttp.features.cache import evictions
from rafthttp.features.cache import feature as member
from rafthttp.features.cache.namespace import Namespace
from rafthttp.features.cache.records import INTEGER_MAX
from rafthttp.features.cache.report import (
    NamespaceFigures,
    cache_metrics,
    figures_of,
    summarize_cache,
)
from rafthttp.host.copy import worker_parts
from rafthttp.member.monitoring import poll

ODD = '<b>"a\\b"\nforged\x1b[2J\u202e'
ESCAPED = r'<b>"a\b"\nforged\x1b[2J\u202e'
LABEL = r'<b>"a\\b"\nforged\x1b[2J\u202e'


@pytest.fixture(autouse=True)
def _without_waits(monkeypatch):
    monkeypatch.setattr(poll, "_SHARED_SECONDS", -1)
    monkeypatch.setattr(evictions, "_LOOK_SECONDS", 0.01)


def metrics(node, label):
    families = text_string_to_metric_families(generate_latest(node.collector).decode())
    return {
        one.name.removeprefix("raft_cache_"): one.value
        for family in families
        for one in family.samples
        if one.labels == {"name": label}
    }


async def overfill(node, name):
    """Leave two keys of 207 bytes, and evict one."""
    cache = node.cache.namespace(name, size_max=500)
    for key in "abc":
        await cache.set(key, "secret")
    return cache


def watch_of(node):
    return node._runner.running.features.by_name["cache"]._evictions


def warnings(caplog):
    return [one for one in caplog.records if getattr(one, "event", None) == "cache_evicts"]


@pytest.mark.parametrize("machine", [Empty, EmptyFSM()])
async def test_an_unused_cache_has_no_table_and_no_metrics(machine):
    async with Node(machine) as node:
        overview = msgspec.to_builtins(await node.overview())
        assert b"raft_cache" not in generate_latest(node.collector)
    earlier = {key: overview[key] for key in overview.keys() - {"cache"}}
    assert list(describe(overview)) == list(describe(earlier))


async def test_all_places_show_the_figures_and_the_name_as_text_and_no_value(caplog):
    async with Node(Empty) as node:
        await (await overfill(node, ODD)).get_many(["a", "b", "c"])
        await node.cache.get("never written")
        overview, found = await node.overview(), metrics(node, LABEL)
        assert metrics(node, "default") == {"hits_total": 0, "misses_total": 1}
        await until(lambda: warnings(caplog), "the node warns")
    assert overview.cache.listed == [
        NamespaceFigures(ODD, 2, 414, 500, 2, 1, 1),
        NamespaceFigures("default", 0, 0, None, 0, 1, 0),
    ]
    assert b"secret" not in msgspec.json.encode(overview)
    gauges = {"keys": 2, "size_bytes": 414, "limit_bytes": 500}
    assert found == gauges | {"hits_total": 2, "misses_total": 1, "evictions_total": 1}
    reference = (ROOT / "docs/operate/metrics.md").read_text()
    assert set(found) == set(re.findall(r"`raft_cache_(\w+)\{name}`", reference))
    assert [re.split("  +", line) for line in describe(msgspec.to_builtins(overview))][-2:] == [
        [ESCAPED, "2", "414 B", "500 B", "2", "1", "1"],
        ["default", "0", "0 B", "-", "0", "1", "0"],
    ]
    (text,) = (one.getMessage() for one in warnings(caplog))
    assert text.isprintable()
    assert re.search("forged.* raise its size_max, which is 500 bytes", text)


async def test_a_namespace_without_a_limit_shows_none():
    spaces = {"chords": Namespace(size_bytes_max=INTEGER_MAX), "a": Namespace(size_bytes_max=1000)}
    figures = figures_of(spaces, [])
    summary = summarize_cache(figures)
    assert {one.name: one.size_bytes_max for one in summary.listed} == {"a": 1000, "chords": None}
    samples = {family.name: dict(family.samples) for family in cache_metrics(figures)}
    assert samples["cache_limit_bytes"] == {"a": 1000}
    assert samples["cache_keys"] == {"a": 0, "chords": 0}
    as_of_release_0_11 = msgspec.structs.replace(summary, listed=figures[:1])
    async with Node(Empty) as node:
        overview = msgspec.structs.replace(await node.overview(), cache=as_of_release_0_11)
    *_, row, _ = describe(msgspec.to_builtins(overview))
    assert " ".join(row.split()) == "chords 0 0 B - 0 0 0"


async def test_a_thousand_namespaces_give_a_bounded_overview_with_the_evicting_one_first():
    spaces = {f"{size:03}".ljust(200, "\0"): Namespace(size_bytes=size) for size in range(999)}
    summary = summarize_cache(figures_of(spaces | {"small": Namespace(evictions=4)}, []))
    assert [one.name[:3] for one in summary.listed[:3]] == ["sma", "998", "997"]
    assert len(msgspec.json.encode(summary)) < 140_000
    async with Node(Empty) as node:
        overview = msgspec.structs.replace(await node.overview(), cache=summary)
    *_, last = describe(msgspec.to_builtins(overview))
    assert last == "These are 100 of 1,000 namespaces. In all: 0 keys, 498.5 kB, 4 evictions."


async def test_reads_of_names_without_keys_do_not_keep_a_namespace_from_being_counted(monkeypatch):
    monkeypatch.setattr(member, "NAMESPACES_MAX", 2)
    async with Node(Empty) as node:
        for name in "xyz":
            await node.cache.namespace(name).get("a")
        await (await overfill(node, "sessions")).get("c")
        listed = (await node.overview()).cache.listed
    assert [(one.name, one.hits, one.misses) for one in listed] == [("sessions", 1, 0), ("y", 0, 1)]


@pytest.mark.slow
async def test_the_member_counts_each_read_of_a_worker_once(monkeypatch):
    monkeypatch.setattr(worker_parts, "_REPORT_SECONDS", 0.05)
    async with WorkerNode(Empty) as node:
        cache = await overfill(node, "s")
        await cache.get_many(["a", "b", "c"])
        await until(lambda: metrics(node.member, "s")["hits_total"], "the worker reports unasked")
        await cache.get("c", stale=True)
        await until(lambda: metrics(node, "s")["hits_total"] >= 3, "the worker is scraped")
        assert metrics(node, "s") == metrics(node.member, "s")
        assert (await node.overview()).cache.listed == [NamespaceFigures("s", 2, 414, 500, 3, 1, 1)]


async def test_a_new_node_warns_of_evictions_before_its_first_look(monkeypatch, caplog):
    monkeypatch.setattr(evictions, "_LOOK_SECONDS", 3600)
    async with Node(Empty) as node:
        await overfill(node, "s")
        watch_of(node)._look()
    assert len(warnings(caplog)) == 1


@pytest.mark.slow
async def test_a_restart_does_not_warn_of_the_evictions_in_the_log(tmp_path, caplog):
    async with Node(Empty, data_dir=tmp_path) as node:
        await overfill(node, "old")
    caplog.clear()
    async with Node(Empty, data_dir=tmp_path) as node:
        await node.read()
        await until(lambda: watch_of(node)._has_replayed)
        await overfill(node, "new")
        await until(lambda: warnings(caplog), "the node warns")
    assert [one.values["namespace"] for one in warnings(caplog)] == ["new"]


@pytest.mark.wide
async def test_hits_are_summed_over_the_members_and_a_backup_is_inspected_without_values(
    tmp_path, caplog
):
    async def run(*line):
        done = await asyncio.to_thread(run_cli, *map(str, line))
        assert done.returncode == 0, done.stderr
        assert "secret" not in done.stdout + done.stderr
        return done.stdout

    async with TypedNodes(tmp_path, Empty) as nodes:
        asked, other = nodes.running[nodes.leader], (nodes.leader + 1) % 3
        await overfill(asked, "s")
        for node in nodes.running.values():
            await node.cache.namespace("s").get_many(["a", "b", "c"])
        (secret,) = (path for path in tmp_path.rglob("*secret*") if path.is_file())
        options = f"--url=http://{asked.address}", f"--secret-file={secret}", "--timeout=60"
        assert re.search(r"(?m)^s +2 +414 B +500 B +6 +3 +1$", await run("status", *options))
        await run("backup", *options, tmp_path / "backup")
        assert "checksums  correct" in await run("inspect", tmp_path / "backup")
        await nodes.stop(other)
        assert (await asked.overview()).cache.listed[0].hits == 6
    assert len(warnings(caplog)) == 1
