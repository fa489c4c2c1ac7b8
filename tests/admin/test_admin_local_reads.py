"""The leases of real nodes in the overview, and in `rafthttp status`."""

import asyncio
import json
import re

import msgspec
import pytest

from harness.servers.typed_nodes import Empty, TypedNodes
from harness.waiting import TIMEOUT_SECONDS
from rafthttp import Node
from rafthttp.features.cache.report import CacheSummary, LocalReads, local_reads_of
from rafthttp.features.cache.terminal import describe
from rafthttp.http import ForwardResponse
from rafthttp.member.monitoring import poll


@pytest.fixture(autouse=True)
def _without_waits(monkeypatch):
    monkeypatch.setattr(poll, "_SHARED_SECONDS", -1)


async def read_until_shown(reader, asked, member, condition):
    """Read on one node until another shows a member's `LocalReads` that meet the condition."""
    async with asyncio.timeout(TIMEOUT_SECONDS):
        while True:
            await reader.cache.namespace("n", local_reads=True).get("k")
            for shown in (await asked.overview()).cache.local_reads:
                if shown.id == member and condition(shown):
                    return shown
            await asyncio.sleep(0.02)


@pytest.mark.slow
async def test_nothing_is_shown_until_the_first_local_read(tmp_path):
    async with Node(Empty, id="n1", data_dir=tmp_path) as node:
        await node.cache.get("k")
        summary = msgspec.to_builtins((await node.overview()).cache)
        assert summary["local_reads"] == []
        assert "lease" not in "".join(describe(summary))
        shown = await read_until_shown(node, node, "n1", lambda shown: shown.has_lease)
        assert shown.reason is None


def test_the_table_has_the_share_of_hits_and_each_reason_as_text():
    sent = {
        "n1": {"hits": 1999, "misses": 1, "reason": None, "of a later release": 1},
        "n2": {"hits": 0, "misses": 0, "reason": "odd\n\x1b[2J"},
        "n3\udcff": None,
    }
    members = [local_reads_of(member, status) for member, status in sent.items()]
    summary = json.loads(msgspec.json.encode(CacheSummary(0, 0, 0, 0, [], members)))
    assert [member["hit_share"] for member in summary["local_reads"]] == [0.9995, None, None]
    assert [re.split("  +", line) for line in describe(summary)][1:] == [
        ["local reads on", "lease", "reads", "hits", "why"],
        ["n1", "held", "2,000", "99 %", "-"],
        ["n2", "none", "0", "-", r"odd\n\x1b[2J"],
        [r"n3\udcff", "not known", "-", "-", "it does not answer"],
    ]
    del summary["local_reads"]  # as release 0.6 sends it
    assert list(describe(summary)) == []
    assert msgspec.convert(summary, CacheSummary).local_reads == []


@pytest.mark.wide
async def test_a_member_shows_the_leases_of_the_others_or_why_it_cannot(tmp_path, monkeypatch):
    answer = poll.Monitor.answer

    def as_release_0_6(monitor, _body):
        fields = json.loads(answer(monitor).body)
        del fields["statuses"]
        return ForwardResponse(200, json.dumps(fields).encode())

    def as_go(_monitor, _body):
        return ForwardResponse(405, b"method not allowed")

    async with TypedNodes(tmp_path, Empty) as nodes:
        asked = nodes.running[nodes.leader]
        reader = nodes.running[(nodes.leader + 1) % 3]
        idle_number = (nodes.leader + 2) % 3
        idle = nodes.running[idle_number].raft.id

        def until_idle_has(words):
            return read_until_shown(reader, asked, idle, lambda shown: words in shown.reason)

        shown = await read_until_shown(
            reader, asked, reader.raft.id, lambda shown: shown.has_lease and shown.hits
        )
        assert 0 < shown.hit_share < 1
        for other_answer in (as_release_0_6, as_go):
            assert (await until_idle_has("no process on its host")).has_lease is False
            with monkeypatch.context() as patch:
                patch.setattr(poll.Monitor, "answer", other_answer)
                assert (await until_idle_has("does not report leases")).has_lease is None
        await until_idle_has("no process on its host")
        await nodes.stop(idle_number)
        assert await until_idle_has("not answer") == LocalReads(idle, reason="it does not answer")
