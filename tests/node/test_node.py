"""`Node` in clusters of three applications, and alone, on real sockets."""

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any, BinaryIO

import httpx
import msgpack
import pytest
from fastapi import FastAPI
from starlette.applications import Starlette

from harness.servers.in_memory import STABLE_LEADER, in_memory
from harness.servers.in_process import address_of, loopback_listener, served
from harness.suite.sizes import some_quick
from harness.waiting import until
from rafthttp import (
    FSM,
    CommandError,
    Config,
    ConfigError,
    EntryTooLargeError,
    Log,
    MembershipError,
    Node,
    NotLeaderError,
    Outcome,
    RaftError,
    ServerID,
    ShutdownError,
    State,
    TimedOutError,
)
from rafthttp.http import ForwardRequest, ForwardResponse, bearer_token, token_headers
from rafthttp.http.security.roles import Role
from rafthttp.member.membership.notes import PENDING_JOIN
from rafthttp.raft.errors import CorruptLogError, DataDirectoryError
from rafthttp.raft.offline.cluster_id import CLUSTER_ID
from rafthttp.raft.storage.snapshot_files import FileSnapshotStore
from rafthttp.raft.storage.sqlite import SqliteStore
from rafthttp.raft.types import Configuration, Server, ServerAddress


class Recorder(FSM):
    """Keeps commands; answers what a command asks for (msgpack in, that value out)."""

    def __init__(self) -> None:
        self.commands: list[bytes] = []

    def apply(self, log: Log) -> Any:
        self.commands.append(log.data)
        if log.data == b"raise":
            raise KeyError("asked to")
        if log.data == b"object":
            return object()
        if log.data == b"tuple as key":
            return {(1, 2): 3}
        if log.data == b"large":
            return bytes(300_000)
        return msgpack.unpackb(log.data)

    def snapshot(self) -> Any:
        return _Snapshot(list(self.commands))

    def restore(self, source: BinaryIO) -> None:
        self.commands = msgpack.unpackb(source.read())


class _Snapshot:
    def __init__(self, commands: list[bytes]) -> None:
        self.commands = commands

    def persist(self, sink: BinaryIO) -> None:
        sink.write(msgpack.packb(self.commands))

    def release(self) -> None:
        pass


def quick(node_id: str, **changes: Any) -> Config:
    return Config(
        ServerID(node_id),
        heartbeat_timeout=0.3,
        election_timeout=0.3,
        leader_lease_timeout=0.2,
        **changes,
    )


@asynccontextmanager
async def cluster(size: int = 3, config=quick, **options: Any) -> AsyncGenerator[list[Node]]:
    """Members in one event loop; the first leads."""
    listeners = [loopback_listener() for _ in range(size)]
    addresses = [address_of(listener) for listener in listeners]
    nodes: list[Node] = []
    async with AsyncExitStack() as stack:
        for number, listener in enumerate(listeners, 1):
            node = Node(
                Recorder(),
                config=config(f"n{number}"),
                **in_memory(number, addresses),
                **options,
            )
            app = FastAPI()
            node.mount(app, "/raft")
            await stack.enter_async_context(served(app, listener))
            nodes.append(node)
        await until(lambda: all(_is_whole(node, size) for node in nodes), "all are voters")
        yield nodes


def _is_whole(node: Node, size: int) -> bool:
    voters = node.raft.get_configuration().configuration.voters
    return len(voters) == size and node.leader is not None and not node.joining


def fsm(node: Node[Recorder]) -> Recorder:
    return node.state


@pytest.mark.wide
async def test_apply_on_any_member_returns_the_state_machines_answer() -> None:
    async with cluster() as nodes:
        assert nodes[0].raft.state is State.LEADER
        values: list[Any] = [None, True, -5, 2**63, 1.5, "text", b"\xff", [1, [b""]], {"k": []}]
        for node in nodes:
            for value in values:
                assert await node.apply(msgpack.packb(value)) == value
        count = len(nodes) * len(values)
        await nodes[2].linearizable()
        assert len(fsm(nodes[2]).commands) == count


@pytest.mark.wide
async def test_a_read_on_any_member_includes_all_acknowledged_writes() -> None:
    async with cluster() as nodes:
        for number in range(20):
            command = msgpack.packb(number)
            await nodes[number % 3].apply(command)
            reader = nodes[(number + 1) % 3]
            index = await reader.read_index()
            assert fsm(reader).commands[-1] == command
            assert reader.raft.applied_index >= index


@pytest.mark.wide
async def test_an_exception_of_the_state_machine_reaches_the_caller() -> None:
    async with cluster() as nodes:
        with pytest.raises(KeyError, match="asked to"):
            await nodes[0].apply(b"raise")
        with pytest.raises(CommandError, match="KeyError: 'asked to'"):
            await nodes[1].apply(b"raise")
        assert type(await nodes[0].apply(b"object")) is object
        with pytest.raises(CommandError, match="cannot be sent to another process"):
            await nodes[1].apply(b"object")


@pytest.mark.wide
async def test_a_command_is_not_affected_by_others_that_share_its_request() -> None:
    """They share one request to the leader: a timeout of days, answers that cannot cross, 75 MB."""
    async with cluster(config=lambda _: STABLE_LEADER) as nodes:
        days = (float("inf"), 1e6)
        odd = [nodes[1].apply(b"\x01", timeout=timeout) for timeout in days]
        # A node refuses the part of a burst that it does not expect to serve within the timeout.
        apply = partial(nodes[1].apply, timeout=1000)
        odd += [apply(data) for data in (b"raise", b"object", b"tuple as key")]
        odd += [apply(b"large") for _ in range(250)]
        *answers, bystander = await asyncio.gather(*odd, apply(b"\x03"), return_exceptions=True)
        assert answers[:2] == [1, 1]
        assert all(isinstance(answer, CommandError) for answer in answers[2:5])
        assert answers[5:] == [bytes(300_000)] * 250
        assert bystander == 3


def count_forwards(leader: Node) -> list[ForwardRequest]:
    """Every forward the leader gets from now on."""
    seen: list[ForwardRequest] = []
    handler = leader.handler
    assert handler is not None
    inner = handler.forward
    assert inner is not None

    async def counting(request: ForwardRequest) -> ForwardResponse:
        if request.op not in ("report", "meet"):  # members ask for these at any time
            seen.append(request)
        return await inner(request)

    handler.forward = counting
    return seen


@pytest.mark.wide
async def test_concurrent_commands_share_a_request_and_so_do_reads() -> None:
    async with cluster() as nodes:
        seen = count_forwards(nodes[0])
        values = list(range(60))  # a member that has been idle admits 64 at once
        calls = [nodes[1].apply(msgpack.packb(value)) for value in values]
        assert await asyncio.gather(*calls) == values
        assert len(seen) == 1
        await asyncio.gather(*(nodes[1].read_index() for _ in range(100)))
        assert [request.op for request in seen] == ["apply", "read_index"]


@pytest.mark.wide
async def test_a_leader_in_go_that_accepts_no_forwards_is_a_definite_not_leader_error() -> None:
    """As a Go leader answers: 405."""
    refused = []
    async with cluster() as nodes:

        async def refuse(request: ForwardRequest) -> ForwardResponse:
            refused.append(request.op)
            return ForwardResponse(405, b"unknown action\n")

        assert nodes[0].handler is not None
        nodes[0].handler.forward = refuse
        for call in (nodes[1].apply(b"\x01"), nodes[1].read_index()):
            with pytest.raises(NotLeaderError) as caught:
                await call
            assert caught.value.outcome is Outcome.DEFINITE
            assert caught.value.leader == (nodes[0].id, nodes[0].address)
        assert refused.count("apply") == refused.count("read_index") == 1, "not tried again"


def answer_instead(leader: Node, answer: Callable[[], ForwardResponse]) -> list[str]:
    """Make the leader apply what is forwarded, then answer something else."""
    applied: list[str] = []
    handler = leader.handler
    assert handler is not None
    inner = handler.forward
    assert inner is not None

    async def broken(request: ForwardRequest) -> ForwardResponse:
        response = await inner(request)
        if request.op in ("report", "meet"):  # members ask for these now and then
            return response
        applied.append(request.op)
        return answer()

    handler.forward = broken
    return applied


@pytest.mark.parametrize("status", some_quick([200, 500, 502, 503], every=4))
async def test_a_command_that_may_have_reached_the_leader_is_not_sent_again(
    status: int,
) -> None:
    async with cluster() as nodes:
        applied = answer_instead(nodes[0], lambda: ForwardResponse(status, b"\xc1"))
        with pytest.raises(RaftError) as caught:
            await nodes[1].apply(msgpack.packb("once"))
        assert caught.value.outcome is Outcome.UNKNOWN
        assert applied == ["apply"]
        assert fsm(nodes[0]).commands.count(msgpack.packb("once")) == 1


@pytest.mark.wide
async def test_a_command_that_the_leader_refused_unread_is_sent_again() -> None:
    async with cluster() as nodes:
        handler = nodes[0].handler
        assert handler is not None
        inner, handler._budgets[Role.MEMBER].calls_max = handler._budgets[Role.MEMBER].calls_max, 0

        def admit() -> None:
            handler._budgets[Role.MEMBER].calls_max = inner

        asyncio.get_running_loop().call_later(0.2, admit)
        assert await nodes[1].apply(msgpack.packb("once")) == "once"
        assert fsm(nodes[0]).commands.count(msgpack.packb("once")) == 1


@pytest.mark.wide
async def test_a_failed_read_is_repeated() -> None:
    async with cluster() as nodes:
        handler = nodes[0].handler
        assert handler is not None
        inner = handler.forward
        failures = iter([500, 503, 502])

        async def flaky(request: ForwardRequest) -> ForwardResponse:
            assert inner is not None
            status = next(failures, None)
            return await inner(request) if status is None else ForwardResponse(status)

        handler.forward = flaky
        await nodes[1].read_index()
        assert next(failures, None) is None


@pytest.mark.wide
async def test_commands_wait_for_the_next_leader() -> None:
    async with cluster() as nodes:
        await nodes[0].raft.shutdown()
        assert await nodes[1].apply(msgpack.packb("after"), timeout=15) == "after"
        assert await nodes[2].apply(msgpack.packb("again"), timeout=15) == "again"
        with pytest.raises(ShutdownError):
            await nodes[0].apply(b"\x01")


@pytest.mark.slow
async def test_without_a_quorum_commands_and_reads_time_out() -> None:
    async with cluster(2) as nodes:
        await nodes[0].raft.shutdown()
        with pytest.raises(TimedOutError) as caught:
            await nodes[1].apply(b"\x01", timeout=0.5)
        assert caught.value.outcome is Outcome.DEFINITE
        with pytest.raises(TimedOutError):
            await nodes[1].read_index(timeout=0.5)


async def test_a_command_that_is_too_large_is_refused() -> None:
    config = quick("n1", entry_size_bytes_max=9)
    node = Node(Recorder(), id="n1", address="127.0.0.1:1", config=config)
    async with node:
        with pytest.raises(EntryTooLargeError, match="10 bytes"):
            await node.apply(b"x" * 10)


@pytest.mark.wide
async def test_every_member_can_leave_but_the_last_voter() -> None:
    async with cluster() as nodes:
        await nodes[2].leave()
        await nodes[0].leave()
        await until(lambda: nodes[1].raft.state is State.LEADER, "the last one leads")
        servers = nodes[1].raft.get_configuration().configuration
        assert [server.id for server in servers] == ["n2"]
        with pytest.raises(MembershipError, match="voter"):
            await nodes[1].leave(timeout=2)


@pytest.mark.wide
async def test_members_may_need_a_token_beside_the_secret() -> None:
    async with cluster(authorize=bearer_token("t" * 16), headers=token_headers("t" * 16)) as nodes:
        assert await nodes[1].apply(msgpack.packb("with")) == "with"
        url = f"http://{nodes[0].address}/raft"
        async with httpx.AsyncClient() as client:
            for method in ("GET", "POST", "DELETE", "PUT"):
                assert (await client.request(method, url)).status_code == 403


# -- one node alone


def lone(tmp_path: Path, **options: Any) -> Node:
    return Node(
        Recorder(),
        id="n1",
        data_dir=tmp_path,
        config=quick("n1"),
        **options,
    )


async def test_a_node_works_without_a_web_framework_and_starts_again(tmp_path: Path) -> None:
    """S26, S61: a single voter elects itself."""
    node = lone(tmp_path)
    async with node:
        assert await node.apply(msgpack.packb("a")) == "a"
        cluster_id, term = node.cluster_id, node.raft.current_term
        with pytest.raises(RuntimeError, match="running"):
            await node.start()
    assert node.leader is None
    assert node.cluster_id is None
    with pytest.raises(ShutdownError):
        await node.apply(b"a")
    await node.stop()

    again = lone(tmp_path)
    async with again:
        await again.linearizable()
        assert fsm(again).commands == [msgpack.packb("a")]
        assert again.cluster_id == cluster_id
        assert again.raft.current_term > term


@pytest.mark.slow
async def test_a_node_that_joins_keeps_the_cluster_id(
    tmp_path: Path,
) -> None:
    first, second = loopback_listener(), loopback_listener()
    addresses = [address_of(first), address_of(second)]
    n1 = Node(Recorder(), config=quick("n1"), **in_memory(1, addresses))
    n2 = Node(
        Recorder(),
        address=addresses[1],
        members=addresses,
        config=quick("n2"),
        data_dir=tmp_path,
    )
    async with AsyncExitStack() as stack:
        for node, listener in ((n1, first), (n2, second)):
            app = Starlette()
            node.mount(app)
            await stack.enter_async_context(served(app, listener))
        await until(lambda: _is_whole(n2, 2), "n2 is a member")
        minted = n1.cluster_id
        assert minted is not None
        assert n2.cluster_id == minted
    store = SqliteStore.open(tmp_path, ServerID("n2"))
    assert store.get(CLUSTER_ID) == minted.encode()
    assert store.get(PENDING_JOIN) is None
    store.close()


async def test_a_failed_start_leaves_the_data_directory_unlocked(tmp_path: Path) -> None:
    async with lone(tmp_path):
        with pytest.raises(DataDirectoryError, match="in use"):
            await lone(tmp_path).start()
    store = SqliteStore.open(tmp_path, ServerID("n1"))
    store.set({b"HardState": b"garbage"})
    store.close()
    with pytest.raises(CorruptLogError):
        await lone(tmp_path).start()
    SqliteStore.open(tmp_path, ServerID("n1")).close()  # it is not locked


@pytest.mark.parametrize("members", [["127.0.0.1:1", "127.0.0.1:2"], None])
async def test_a_node_with_snapshots_but_no_log_does_not_start(
    tmp_path: Path, members: list[str] | None
) -> None:
    """S62: it has forgotten its votes, and by its snapshot it is a voter that may campaign."""
    three = Configuration(
        tuple(Server(ServerID(f"n{n}"), ServerAddress(f"127.0.0.1:{n}")) for n in range(1, 4))
    )
    FileSnapshotStore(tmp_path / "snapshots").create(10, 2, three, 1).close()

    for _ in range(2):  # nor has the first try made another of it
        with pytest.raises(DataDirectoryError, match="found snapshots, but no log"):
            await lone(tmp_path, address="127.0.0.1:1", members=members).start()


async def test_a_node_without_members_runs_alone_at_once_and_keeps_its_first_id(
    tmp_path: Path,
) -> None:
    async with Node(Recorder()) as node:
        assert await node.apply(msgpack.packb(1)) == 1
        assert node.id == "n1"
    async with Node(Recorder(), address="127.0.0.1:1") as node:
        assert node.id == "127.0.0.1:1"
    async with Node(Recorder(), data_dir=tmp_path) as node:
        assert node.id == "n1"
    async with Node(Recorder(), address="127.0.0.1:2", data_dir=tmp_path) as node:
        assert node.id == "n1"


async def test_settings_come_from_the_environment_when_the_node_starts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = Node(Recorder(), id="chosen")
    own = "127.0.0.1:9"
    for name, value in {"ID": "n9", "ADDRESS": own, "MEMBERS": own, "DATA_DIR": tmp_path}.items():
        monkeypatch.setenv(f"RAFTHTTP_{name}", str(value))
    async with node:
        assert (node.id, node.address) == ("chosen", "127.0.0.1:9")
    assert (tmp_path / "raft.db").exists()


@pytest.mark.parametrize(
    ("server_id", "address", "options", "says"),
    [
        ("a\nb", "h:1", {}, "server id"),
        ("n1", "h", {}, "HOST:PORT"),
        ("n1", "h:1", {"path": "raft"}, "path"),
        ("n1", "h:1", {"timeout": 0}, "timeout"),
        ("n1", "h:1", {"timeout": float("nan")}, "timeout"),
        ("n1", "h:1", {"config": Config(ServerID("n2"))}, "local_id"),
        ("n1", "h:1", {"config": Config(ServerID("n1"), heartbeat_timeout=-1)}, "heartbeat"),
        ("n1", "h:1", {"members": "h:1, other"}, "members: entry 2 is not HOST:PORT"),
        ("n1", "h:1", {"members": ["h:1", "h"]}, "HOST:PORT"),
    ],
)
def test_arguments_out_of_bounds_are_refused(
    server_id: str, address: str, options: dict[str, Any], says: str
) -> None:
    with pytest.raises(ConfigError, match=says):
        Node(Recorder(), id=server_id, address=address, **options)
