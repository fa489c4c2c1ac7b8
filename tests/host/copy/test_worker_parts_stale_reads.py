"""An ASGI worker refuses a stale read wherever its member does."""

import pytest

from harness.servers.worker_nodes import WorkerNode
from harness.waiting import until
from rafthttp import RaftError, ShutdownError, StateMachine
from rafthttp.node.member_process import feed
from rafthttp.raft.raft import copy_control
from rafthttp.raft.reading import Reads


@pytest.fixture(autouse=True)
def _without_regular_statuses(monkeypatch):
    monkeypatch.setattr(feed, "_STATUS_SECONDS", 3600)


def in_member(worker, function, *arguments):
    worker.member._runner.parts().loop.call_soon_threadsafe(function, *arguments)


def allows_stale_read(worker):
    return worker._runner.serving.allows_stale_read()


def lose_the_quorum(monkeypatch):
    async def refuse(*_):
        raise ShutdownError("no quorum")

    monkeypatch.setattr(Reads, "read_index", refuse)


async def stale_read(worker):
    worker._call_timeout = 0.1
    return await worker.cache.get("token", stale=True)


@pytest.mark.slow
async def test_a_worker_needs_no_quorum_if_its_member_has_caught_up(monkeypatch):
    async with WorkerNode(StateMachine) as worker:
        await worker.cache.set("token", "valid")
        await until(lambda: allows_stale_read(worker))
        lose_the_quorum(monkeypatch)
        assert await stale_read(worker) == "valid"


@pytest.mark.slow
async def test_a_worker_needs_a_quorum_until_its_member_has_caught_up(monkeypatch):
    monkeypatch.setattr(Reads, "allows_stale_read", lambda _: False)
    async with WorkerNode(StateMachine) as worker:
        await worker.cache.set("token", "valid")
        assert await worker.cache.get("token", stale=True) == "valid"
        lose_the_quorum(monkeypatch)
        with pytest.raises(RaftError):
            await stale_read(worker)


@pytest.mark.slow
async def test_a_worker_refuses_for_as_long_as_its_members_copy_is_withheld():
    async with WorkerNode(StateMachine) as worker:
        await worker.cache.set("token", "valid")
        control = copy_control(worker.member.raft)
        in_member(worker, control.withhold, "the copy differs")
        await until(lambda: not allows_stale_read(worker))
        with pytest.raises(RaftError):
            await stale_read(worker)
        in_member(worker, control.withhold, None)
        await until(lambda: allows_stale_read(worker))
        assert await stale_read(worker) == "valid"


async def test_a_worker_refuses_with_the_reason_once_its_member_has_failed():
    async with WorkerNode(StateMachine) as worker:
        await worker.cache.set("token", "valid")
        in_member(worker, worker.member.raft._begin_shutdown, OSError("the disk is full"))
        await until(lambda: worker._runner.serving._link._member_failure)
        with pytest.raises(ShutdownError, match="the disk is full"):
            await stale_read(worker)
