"""State of the library beside the application's: commands, waiting, snapshots."""

import asyncio
import io
from typing import Any

import pytest

from harness.waiting import until
from rafthttp import Log, Node, ShutdownError, StateMachine, command
from rafthttp.features.cluster_state import ClusterState, is_urgent
from rafthttp.member import given_state
from rafthttp.raft.types import LogType
from rafthttp.state.builtin_client import ClusterClient
from rafthttp.state.replica.fsm import TypedFSM
from rafthttp.state.sessions.envelope import ENVELOPE_SIZE_BYTES


class Application(StateMachine):
    value: int

    @command
    def add(self, amount: int) -> int:
        self.value += amount
        return self.value


class Turns(ClusterState):
    """A part of the library's state, as in locks."""

    waiting: list[str]

    @command
    def add(self, name: str) -> int:
        self.waiting.append(name)
        return self.entry.index

    @command
    def leave(self, name: str) -> None:
        self.waiting.remove(name)


@pytest.fixture(autouse=True)
def turns(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(given_state, "ClusterState", Turns)


def cluster_of(node: Node[Application]) -> ClusterClient:
    assert node._typed is not None
    return node._typed.cluster


async def call(cluster: ClusterClient, function: Any, *args: Any) -> Any:
    return await cluster.call_within(5.0, function, *args)


def is_first(name: str, state: ClusterState) -> bool:
    assert isinstance(state, Turns)
    return state.waiting[:1] == [name]


@pytest.mark.slow
async def test_commands_of_the_library_have_names_and_waits_of_their_own() -> None:
    async with Node(Application) as node:
        cluster = cluster_of(node)
        first = await call(cluster, Turns.add, "ada")
        assert await call(cluster, Turns.add, "bob") > first
        waiting = asyncio.create_task(cluster.wait_until(lambda state: is_first("bob", state)))
        assert await node.call(Application.add, 5) == 5
        assert await cluster.wait_until(lambda state: is_first("ada", state))
        assert not waiting.done()
        await call(cluster, Turns.leave, "ada")
        assert await waiting


async def test_a_wait_ends_with_the_node() -> None:
    node = Node(Application)
    await node.start()
    waiting: asyncio.Task[Any] = asyncio.create_task(cluster_of(node).wait_until(lambda _: None))
    await asyncio.sleep(0)
    await node.stop()
    with pytest.raises(ShutdownError, match="was stopped"):
        await waiting


@pytest.mark.slow
async def test_a_wait_sees_a_state_that_was_restored_on_another_thread() -> None:
    async with Node(Application) as node, Node(Application) as other:
        await call(cluster_of(other), Turns.add, "ada")
        file = io.BytesIO()
        other._given.fsm.inner.snapshot().persist(file)
        file.seek(0)
        waiting = asyncio.create_task(
            cluster_of(node).wait_until(lambda state: is_first("ada", state))
        )
        await asyncio.sleep(0)
        await asyncio.to_thread(node._given.fsm.inner.restore, file)
        await until(waiting.done, "the wait has ended")


def test_only_the_librarys_rare_commands_are_urgent_whatever_their_size():
    fsm, fences = TypedFSM(StateMachine, ClusterState), list(range(1000))
    fsm.apply(Log(1, 1, LogType.COMMAND, fsm.activation()))
    renewal = fsm.encode(ClusterState.renew, (fences,), {})[1]
    change = fsm.encode(ClusterState.change_cache, (0, bytes(100) + renewal), {})[1]
    assert is_urgent(bytes(ENVELOPE_SIZE_BYTES) + renewal)
    assert not is_urgent(change)
