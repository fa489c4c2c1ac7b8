"""Who holds a lock, and since when: `lock_holder`, and the table of `rafthttp status`."""

import asyncio
from datetime import UTC, datetime

import msgspec
import pytest
from fastapi.encoders import jsonable_encoder

from harness.pages import block, run_python
from harness.queues.queue_copy import QueueCopy
from harness.servers.typed_nodes import Empty, TypedNodes
from harness.waiting import until
from rafthttp import AsyncClient, Client, Node
from rafthttp.features.cluster_state import ClusterState
from rafthttp.features.locks.holders import LockHolder
from rafthttp.features.locks.report import find_holder, summarize_locks
from rafthttp.features.locks.state import HELD_TIMES_SINCE
from rafthttp.features.locks.terminal import describe


def acquire(copy, name, owner):
    return copy.run(ClusterState.acquire, name, owner, owner, 10.0)[0]


def now_of(copy):
    return datetime.fromtimestamp(copy.now_ns / 1e9, UTC)


def status_of(copy, hidden=()):
    summary = summarize_locks(copy.state, set(hidden), copy.now_ns / 1e9)
    lines = describe(msgspec.json.decode(msgspec.json.encode(summary)))
    return [" ".join(line.split()) for line in lines if line]


@pytest.mark.parametrize("ending", ["release", "expire"])
def test_a_waiter_holds_the_lock_since_its_turn_and_not_since_its_request(ending):
    copy = QueueCopy()
    first = acquire(copy, "report", "n1")
    taken = now_of(copy)
    copy.wait(5)
    second = acquire(copy, "report", "n2")
    acquire(copy, "report", "n3")
    copy.run(ClusterState.release, "report", "n3")
    acquire(copy, "report", "n1")  # a repeated request only renews
    assert find_holder(copy.state, "report") == LockHolder("n1", taken, first, 1)

    copy.wait(60)
    if ending == "release":
        copy.run(ClusterState.release, "report", "n1")
    else:
        copy.run(ClusterState.expire, first, copy.state.claims[first].renewed)
    copy.restart()
    assert find_holder(copy.state, "report") == LockHolder("n2", now_of(copy), second, 0)
    copy.run(ClusterState.release, "report", "n2")
    assert find_holder(copy.state, "report") is None


def test_a_holder_from_before_the_upgrade_has_no_time_and_is_listed_first():
    copy = QueueCopy(version=HELD_TIMES_SINCE - 1)
    acquire(copy, "old", "n1")
    copy.upgrade()
    acquire(copy, "a new\none", "n2")
    copy.wait(90)
    assert find_holder(copy.state, "old").since is None
    assert status_of(copy) == [
        "held lock holder since held for",
        "old n1 unknown unknown",
        r"a new\none n2 2001-09-09T01:46:40Z 1.5 min",
    ]


def test_status_lists_the_oldest_holders_without_the_hidden_ones():
    copy = QueueCopy()
    for number in reversed(range(13)):
        acquire(copy, f"lock{number}", "n1")
        copy.wait(1)
    _, *rows, total = status_of(copy, hidden=["lock12"])
    assert [row.split()[0] for row in rows] == [f"lock{number}" for number in range(11, 1, -1)]
    assert total == "These are the 10 oldest of 12 locks that are held."


async def test_the_guide_prints_the_holder_of_a_held_lock_only(capsys):
    code = block("docs/features/locks.md", "lock_holder")
    async with Node() as node:
        await run_python(code, node=node)
        async with node.lock("invoice/7", ttl=60):
            page = await run_python(code, node=node)
    assert capsys.readouterr().out == f"n1 has held it since {page.holder.since} and 0 wait\n"


async def test_a_view_can_return_the_holder():
    async with Node() as node, node.lock("invoice/7", ttl=60) as lock:
        holder = await node.lock_holder("invoice/7")
    assert jsonable_encoder(holder) == {
        "owner": "n1",
        "since": holder.since.isoformat(),
        "fence": lock.fence,
        "waiters": 0,
    }


@pytest.mark.slow
async def test_every_node_and_both_clients_see_the_holder(tmp_path):
    async with TypedNodes(tmp_path, Empty, 2) as nodes:
        first, second = nodes.running.values()
        options = {"members": [second.address], "key_file": tmp_path / "secret"}
        assert await second.lock_holder("invoice/7") is None
        async with AsyncClient(**options) as async_client:
            async with first.lock("invoice/7", ttl=60) as lock:
                holder = await second.lock_holder("invoice/7")
                assert (holder.owner, holder.fence, holder.waiters) == (first.id, lock.fence, 0)
                assert holder.since <= datetime.now(UTC)
                assert await async_client.lock_holder("invoice/7") == holder
                with Client(**options) as client:
                    assert await asyncio.to_thread(client.lock_holder, "invoice/7") == holder
            await until(lambda: not second._features("a test").cluster.state.queues)
            assert await async_client.lock_holder("invoice/7") is None
            with pytest.raises(TypeError, match="must be a str"):
                await async_client.lock_holder(7)
