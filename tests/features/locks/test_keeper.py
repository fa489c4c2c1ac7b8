"""`Node.lock` with real nodes: waiting in order, losing a lock, and giving it back."""

import asyncio
import io
from dataclasses import replace
from functools import partial
from pathlib import Path

import httpx
import pytest
import uvicorn

from harness.servers.typed_nodes import Empty, EmptyFSM, TypedNodes
from harness.waiting import PROMPT_SECONDS_MAX, until
from rafthttp import (
    ConfigError,
    Lock,
    LockLostError,
    Node,
    Outcome,
    RaftError,
    ShutdownError,
    TimedOutError,
)
from rafthttp.features.locks.state import Claim, Locks


def claims(node: Node[Empty], name: str = "x") -> list[Claim]:
    """Return the requests for a lock that this node knows, the holder's first."""
    assert node._typed is not None
    state = node._typed.cluster.state
    return [state.claims[fence] for fence in state.queues.get(name, ())]


async def has_claims(node: Node[Empty], count: int) -> None:
    await until(lambda: len(claims(node)) == count, f"{count} claims")


def was_renewed(node: Node[Empty], after: int) -> bool:
    return claims(node)[0].renewed > after


async def hold(node: Node[Empty], held: list[Lock], *, ttl: float = 10) -> None:
    """Hold a lock until this is cancelled."""
    async with node.lock("x", ttl=ttl) as lock:
        held.append(lock)
        await asyncio.Event().wait()


@pytest.mark.usefixtures("both_modes")
async def test_requests_for_a_lock_are_served_in_order_with_rising_fences(tmp_path: Path) -> None:
    async with TypedNodes(tmp_path, Empty) as nodes:
        served: list[tuple[int, int]] = []

        async def use(number: int) -> None:
            async with nodes.running[number].lock("x") as lock:
                served.append((number, lock.fence))

        order = [2, 1, 0, 1]
        async with asyncio.TaskGroup() as group, nodes.running[0].lock("x") as first:
            for count, number in enumerate(order, start=2):
                group.create_task(use(number))
                await has_claims(nodes.running[0], count)
            with pytest.raises(
                TimedOutError, match=r"lock x is not free: .* holds it, and 4 others"
            ) as no:
                await nodes.running[0].lock("x", timeout=0).__aenter__()
            assert no.value.outcome is Outcome.DEFINITE
            assert served == []
        assert [number for number, _ in served] == order
        fences = [first.fence, *(fence for _, fence in served)]
        assert fences == sorted(set(fences))
        await until(lambda: not any(map(claims, nodes.running.values())), "no claim is left")


@pytest.mark.usefixtures("both_modes")
async def test_a_lock_is_renewed_while_its_block_runs() -> None:
    async with Node(Empty) as node, node.lock("x", ttl=0.5) as lock:
        for _ in range(4):
            renewed = claims(node)[0].renewed
            await until(partial(was_renewed, node, renewed), "a renewal")
        assert not lock.lost


@pytest.mark.wide
async def test_the_block_is_cancelled_when_its_node_is_cut_off(tmp_path: Path) -> None:
    async with TypedNodes(tmp_path, Empty) as nodes:
        node = nodes.running[0]
        held: list[Lock] = []
        holder = asyncio.create_task(hold(node, held, ttl=1))
        await until(lambda: held)
        running = node._runner.parts().features
        assert running is not None
        running.by_name["locks"].keeper._sender.timeout = 0.1
        await nodes.stop(1)
        await nodes.stop(2)
        with pytest.raises(LockLostError, match=r"lost: it was not renewed for 0\.9 s") as lost:
            await holder
        assert held[0].lost
        assert lost.value.outcome is Outcome.UNKNOWN
        assert not holder.cancelling()
        with pytest.raises(RaftError, match="the lock x was not taken: ") as refused:
            await node.lock("x").__aenter__()
        assert refused.value.outcome is Outcome.DEFINITE


@pytest.mark.wide
@pytest.mark.usefixtures("both_modes")
async def test_a_node_that_stops_gives_its_locks_back_at_once(tmp_path: Path) -> None:
    async with TypedNodes(tmp_path, Empty) as nodes:
        held: list[Lock] = []
        holder = asyncio.create_task(hold(nodes.running[nodes.leader], held, ttl=600))
        await until(lambda: held)
        leader = nodes.leader
        waiter = asyncio.create_task(hold(nodes.running[(leader + 1) % 3], held, ttl=600))
        await has_claims(nodes.running[leader], 2)
        await nodes.stop(leader)
        with pytest.raises(LockLostError, match="was given back, because its node stopped"):
            await holder
        async with asyncio.timeout(PROMPT_SECONDS_MAX):
            await until(lambda: len(held) == 2)
        waiter.cancel()


@pytest.mark.usefixtures("both_modes")
async def test_a_cancelled_or_failed_block_gives_its_lock_back() -> None:
    async with Node(Empty) as node:
        held: list[Lock] = []
        first = asyncio.create_task(hold(node, held))
        await until(lambda: held)
        waiting = asyncio.create_task(hold(node, held))
        await has_claims(node, 2)
        for task in (waiting, first):
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
        with pytest.raises(KeyError):
            async with node.lock("x"):
                raise KeyError
        async with node.lock("x"):
            assert len(held) == 1


async def test_wrong_uses_of_a_lock_say_what_to_do() -> None:
    node = Node(Empty)
    with pytest.raises(ShutdownError, match="was never started"):
        node.lock("x")
    async with node:
        with pytest.raises(ConfigError, match=r"ttl is 0\.1; it must be at least 0\.5"):
            node.lock("x", ttl=0.1)
        with pytest.raises(ConfigError, match="timeout is -1; it must be at least 0"):
            node.lock("x", timeout=-1)
        lock = node.lock("x")
        async with lock:
            pass
        with pytest.raises(RuntimeError, match="it cannot be used twice"):
            async with lock:
                pass
        with pytest.raises(TypeError, match="name"):
            await node.lock(7).__aenter__()  # type: ignore[arg-type]
    async with Node(EmptyFSM()) as plain:
        with pytest.raises(TypeError, match="locks need a StateMachine"):
            plain.lock("x")


async def test_a_lock_counts_as_lost_after_its_block() -> None:
    """A thread that the block has started may still ask."""
    async with Node(Empty) as node:
        async with node.lock("x") as lock:
            assert not lock.lost
        assert lock.lost


@pytest.mark.slow
async def test_a_lock_that_was_given_back_can_be_taken_without_waiting(tmp_path: Path) -> None:
    async with TypedNodes(tmp_path, Empty, 2) as nodes:
        for number, timeout in ((0, None), (0, 0), (1, 0), (0, 0), (1, 0)):
            async with nodes.running[number].lock("x", timeout=timeout):
                pass


@pytest.mark.usefixtures("both_modes")
async def test_exactly_one_of_many_attempts_gets_a_free_lock() -> None:
    refused: list[Exception] = []

    async def attempt() -> None:
        try:
            async with node.lock("x", timeout=0):
                await until(lambda: len(refused) == 4)
        except TimedOutError as error:
            refused.append(error)

    async with Node(Empty) as node:
        await asyncio.gather(*(attempt() for _ in range(5)))
    assert len(refused) == 4


@pytest.mark.slow
async def test_a_waiter_whose_claim_was_removed_goes_to_the_end_of_the_queue() -> None:
    held: list[Lock] = []
    async with Node(Empty) as node, asyncio.TaskGroup() as group:
        assert node._typed is not None
        async with node.lock("x", ttl=600):
            waiters = [group.create_task(hold(node, held, ttl=600)) for _ in range(2)]
            await has_claims(node, 3)
            holder, removed, last = (claim.request for claim in claims(node))
            await node._typed.cluster.call_within(60, Locks.release, "x", removed)
            await until(lambda: [one.request for one in claims(node)] == [holder, last, removed])
            assert not held
        await until(lambda: len(held) == 1)
        for waiter in waiters:
            waiter.cancel()


async def test_a_lock_that_is_taken_again_is_released_first() -> None:
    """Otherwise a follower would wait in the queue until it hears of the release's commit."""
    async with Node(Empty) as node:
        async with node.lock("x"):
            pass
        async with node.lock("x") as again:
            assert again.fence == node.raft.last_index


@pytest.mark.slow
async def test_a_follower_keeps_the_order_of_its_waiters_and_hears_of_each_hand_over(
    tmp_path: Path,
) -> None:
    async def use(number: int) -> None:
        async with follower.lock("x", ttl=600):
            served.append(number)

    served: list[int] = []
    async with TypedNodes(tmp_path, Empty, 2) as nodes:
        for node in nodes.running.values():
            await node._typed_calls().wait_active(60)
        for node in nodes.running.values():  # no election and no timer tells it of a commit
            driver = node.raft._driver
            slow = {f"{one}_timeout": 5 for one in ("heartbeat", "election", "leader_lease")}
            driver.reconfigure(replace(driver.config, commit_timeout=60, **slow))
        await nodes.running[0].read()
        follower = nodes.running[1 - nodes.leader]
        await asyncio.gather(*map(use, range(20)))
    assert served == list(range(20))


@pytest.mark.usefixtures("both_modes")
async def test_waiters_get_an_error_when_their_node_stops_and_leave_the_queue() -> None:
    async with Node(Empty) as node:
        tasks = [asyncio.create_task(hold(node, [], ttl=600)) for _ in range(3)]
        await has_claims(node, 3)
        await node.stop(hand_over=60)
        errors = await asyncio.gather(*tasks, return_exceptions=True)
        assert {type(error) for error in errors[1:]} == {ShutdownError}
        assert not claims(node)


@pytest.mark.slow
async def test_a_waiter_sees_its_turn_in_a_snapshot() -> None:
    async with Node(Empty) as node:
        held: list[Lock] = []
        tasks = [asyncio.create_task(hold(node, held, ttl=600)) for _ in range(2)]
        await has_claims(node, 2)
        await node.read()
        assert node._typed is not None
        fsm, file = node._typed.fsm, io.BytesIO()
        del fsm.cluster.claims[fsm.cluster.queues["x"].pop(0)]  # as the leader has it
        fsm.snapshot().persist(file)
        file.seek(0)
        await asyncio.to_thread(fsm.restore, file)
        await until(lambda: len(held) == 2)
        for task in tasks:
            task.cancel()


@pytest.mark.wide
async def test_a_waiter_gets_its_lock_while_its_web_server_drains(tmp_path, monkeypatch) -> None:
    def patient(*arguments, **options):
        return config(*arguments, **options | {"timeout_graceful_shutdown": 30})

    config = uvicorn.Config
    monkeypatch.setattr(uvicorn, "Config", patient)
    async with TypedNodes(tmp_path, Empty) as nodes, httpx.AsyncClient(timeout=60) as http:
        await nodes.running[0].read()
        number = (nodes.leader + 1) % 3
        follower, other = nodes.running[number], nodes.running[(number + 1) % 3]

        @nodes.apps[number].get("/work")
        async def work() -> int:
            async with follower.lock("x", ttl=600) as lock:
                return lock.fence

        async with other.lock("x", ttl=600) as first:
            request = asyncio.create_task(http.get(f"http://{follower.address}/work"))
            await has_claims(other, 2)
            nodes._listeners[number].close()
            stopping = asyncio.create_task(nodes.stop(number))
            await until(lambda: follower.leader is None, "it gets no more entries")
        assert (await request).json() > first.fence
        await stopping
