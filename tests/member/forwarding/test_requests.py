"""Commands of applications in real clusters: lost answers, leaders that fail, sessions."""

import asyncio
from collections import Counter
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO

import msgpack
import pytest
from starlette.applications import Starlette

from harness.relays.losing import LosingRelay, losing_relay
from harness.servers.in_memory import in_memory
from harness.servers.in_process import address_of, loopback_listener, served
from harness.waiting import until
from rafthttp import (
    FSM,
    BytesSnapshot,
    ClientSession,
    CommandError,
    Config,
    ConfigError,
    EntryTooLargeError,
    Log,
    Node,
    NotLeaderError,
    Outcome,
    RaftError,
    RequestReusedError,
    SessionExpiredError,
    SessionFSM,
    SessionRequest,
    State,
    TimedOutError,
)
from rafthttp.member.forwarding.once import OnceClient
from rafthttp.raft.errors import LeadershipTransferError
from rafthttp.state.sessions import envelope


class Counting(FSM):
    """A state machine that keeps all commands, and answers how many there are."""

    def __init__(self) -> None:
        self.commands: list[bytes] = []

    def apply(self, log: Log) -> int:
        self.commands.append(log.data)
        if log.data == b"raise":
            raise KeyError("asked to")
        return len(self.commands)

    def snapshot(self) -> BytesSnapshot:
        return BytesSnapshot(msgpack.packb(self.commands))

    def restore(self, source: BinaryIO) -> None:
        self.commands = msgpack.unpackb(source.read())


@dataclass
class Member:
    """A node that the others reach through a relay, which can lose answers."""

    node: Node
    fsm: Counting
    relay: LosingRelay
    stack: AsyncExitStack


@asynccontextmanager
async def cluster(
    size: int = 3, *, sessions: bool = True, election_timeout: float = 0.3
) -> AsyncGenerator[list[Member]]:
    """Run members in one event loop; the first leads."""
    members: list[Member] = []
    outers = [loopback_listener() for _ in range(size)]
    addresses = [address_of(outer) for outer in outers]
    async with AsyncExitStack() as all_of_them:
        for number, outer in enumerate(outers, 1):
            stack = await all_of_them.enter_async_context(AsyncExitStack())
            listener = loopback_listener()
            relay = await stack.enter_async_context(losing_relay(outer, address_of(listener)))
            fsm = Counting()
            node = Node(
                SessionFSM(fsm) if sessions else fsm,
                config=Config(
                    heartbeat_timeout=election_timeout,
                    election_timeout=election_timeout,
                    leader_lease_timeout=election_timeout * 0.7,
                ),
                **in_memory(number, addresses),
            )
            app = Starlette()
            node.mount(app)
            await stack.enter_async_context(served(app, listener))
            members.append(Member(node, fsm, relay, stack))
        await until(lambda: all(_has_joined(member.node, size) for member in members), "all vote")
        yield members


def _has_joined(node: Node, size: int) -> bool:
    voters = node.raft.get_configuration().configuration.voters
    return len(voters) == size and node.leader is not None and not node.joining


def session_client(node: Node) -> OnceClient:
    assert node._runner.running is not None
    client = node._runner.running.requests._session_client
    assert client is not None
    return client


def _leads(node: Node) -> bool:
    return node.leader is not None and node.raft.state is State.LEADER


async def make_leader(members: list[Member], next_leader: Member) -> None:
    """Transfer leadership, and repeat that if a busy machine was too slow for it."""
    while not _leads(next_leader.node):
        await until(lambda: any(_leads(member.node) for member in members), "one leads")
        leader = next(member for member in members if _leads(member.node))
        if leader is not next_leader:
            with suppress(LeadershipTransferError, NotLeaderError):
                await leader.node.leadership_transfer(next_leader.node.id)


async def applied(members: list[Member]) -> list[bytes]:
    """Wait until all members have applied the same commands, and return these."""
    goal = max(member.node.raft.last_index for member in members)
    await until(lambda: all(m.node.raft.applied_index >= goal for m in members), "all is applied")
    commands = members[0].fsm.commands
    assert all(member.fsm.commands == commands for member in members)
    return commands


@pytest.mark.wide
async def test_without_sessions_a_command_that_is_repeated_is_applied_twice() -> None:
    async with cluster(sessions=False) as members:
        leader, follower = members[0], members[1].node
        await follower.apply(b"first")
        leader.relay.holds = True
        with pytest.raises(RaftError) as caught:
            await follower.apply(b"a", timeout=1)  # a busy machine must get it to the leader
        assert caught.value.outcome is Outcome.UNKNOWN
        await until(lambda: b"a" in leader.fsm.commands)
        leader.relay.holds = False
        assert await follower.apply(b"a") == 3
        assert await applied(members) == [b"first", b"a", b"a"]


@pytest.mark.wide
async def test_without_sessions_an_answer_that_is_cut_off_comes_with_the_receipt() -> None:
    async with cluster(sessions=False) as members:
        leader, follower = members[0], members[1].node
        await follower.apply(b"first")
        leader.relay.lose(1)
        assert await follower.apply(b"a") == 2
        assert leader.relay.lost == 1
        assert await applied(members) == [b"first", b"a"]


@pytest.mark.wide
async def test_with_sessions_a_command_whose_answer_is_lost_is_applied_once() -> None:
    async with cluster() as members:
        leader, follower = members[0], members[1].node
        assert await follower.apply(b"first") == 1
        leader.relay.lose(3)
        assert await follower.apply(b"a") == 2
        leader.relay.lose(2)
        assert await follower.apply(b"a", request_id="key") == 3
        assert leader.relay.lost == 5
        answers = await asyncio.gather(*(follower.apply(b"b") for _ in range(100)))
        assert sorted(answers) == list(range(4, 104))
        assert Counter(await applied(members)) == {b"first": 1, b"a": 2, b"b": 100}


@pytest.mark.wide
async def test_a_large_command_whose_answer_is_lost_is_written_once() -> None:
    async with cluster(election_timeout=5.0) as members:
        leader, follower, large = members[0], members[1].node, bytes(100_000)
        await follower.apply(b"first")
        index = leader.node.raft.last_index
        leader.relay.lose(3)
        assert await follower.apply(large) == 2
        assert leader.relay.lost == 3
        assert await applied(members) == [b"first", large]
        assert leader.node.raft.last_index == index + 1


@pytest.mark.wide
async def test_a_command_is_sent_to_the_next_leader_as_soon_as_that_is_known() -> None:
    """The former leader is frozen: it holds the connection, and does not answer."""
    async with cluster() as members:
        leader, follower, next_leader = members
        assert await follower.node.apply(b"first") == 1
        leader.relay.holds = True
        command = asyncio.create_task(follower.node.apply(b"a", timeout=60.0))
        await until(lambda: leader.relay.held, "the leader's answer is held back")
        await make_leader(members, next_leader)
        # Half of the command's time was spent on the former leader.
        assert await asyncio.wait_for(command, 20) == 2
        assert await applied(members) == [b"first", b"a"]


@pytest.mark.wide
async def test_a_lost_answer_to_the_opening_of_a_session_opens_another() -> None:
    async with cluster() as members:
        leader, follower = members[0], members[1].node
        leader.relay.lose(2)
        assert await follower.apply(b"a") == 1
        assert await applied(members) == [b"a"]


@pytest.mark.wide
async def test_a_command_without_an_answer_at_its_deadline_has_an_unknown_outcome() -> None:
    async with cluster() as members:
        leader, follower = members[0], members[1].node
        await follower.apply(b"first")
        leader.relay.lose(1_000_000)
        with pytest.raises(TimedOutError, match="not done within 1 s") as caught:
            await follower.apply(b"a", timeout=1.0)
        assert caught.value.outcome is Outcome.UNKNOWN
        assert leader.relay.lost > 1
        leader.relay.lose(0)
        assert await follower.apply(b"b") == 3
        assert await applied(members) == [b"first", b"a", b"b"]


@pytest.mark.wide
async def test_64_clients_get_every_answer_while_leaders_fail() -> None:
    """S35: with sessions no outcome is unknown, and each command is applied once."""
    # 64 clients and 5 servers share one event loop. On a busy machine it stands still for
    # longer than the timeout of the other tests, so that no server could go on leading.
    async with cluster(5, election_timeout=5) as members:
        names: list[bytes] = []
        nodes = [member.node for member in members[2:]]
        is_over = asyncio.Event()

        async def client(number: int) -> None:
            while not is_over.is_set():
                name = f"{number}-{len(names)}".encode()
                names.append(name)
                await nodes[number % len(nodes)].apply(name, timeout=1000)

        async def stop_leaders() -> None:
            counted = members[4].fsm.commands
            for member in members[:2]:
                while not member.relay.lost:  # after a split vote, another candidate may depose it
                    await make_leader(members, member)
                    before = len(counted)
                    await until(lambda b=before: len(counted) > b + 50, "writes go on")
                    member.relay.lose(20)
                    await until(
                        lambda m=member: m.relay.lost or not _leads(m.node), "some answers are lost"
                    )
                await member.node.stop(hand_over=0)
                await until(lambda: any(_leads(m.node) for m in members), "another leads")
            is_over.set()

        async with asyncio.TaskGroup() as group:
            group.create_task(stop_leaders())
            for number in range(64):
                group.create_task(client(number))
        assert Counter(await applied(members[2:])) == Counter(names)


@pytest.mark.wide
async def test_a_request_id_is_known_on_every_node() -> None:
    async with cluster() as members:
        nodes = [member.node for member in members]
        calls = [node.apply(b"a", request_id="key") for node in nodes for _ in range(5)]
        assert await asyncio.gather(*calls) == [1] * 15
        assert await nodes[0].apply(b"b", request_id=b"other") == 2
        assert await applied(members) == [b"a", b"b"]


async def test_a_request_id_is_known_after_a_restart(tmp_path: Path) -> None:
    for answers in ([1, 2], [1, 3]):
        fsm = Counting()
        node = Node(SessionFSM(fsm), id="n1", data_dir=tmp_path)
        async with node:
            assert await node.apply(b"a", request_id="key") == answers[0]
            assert await node.apply(b"b") == answers[1]
    assert fsm.commands == [b"a", b"b", b"b"]


@pytest.mark.wide
async def test_another_payload_under_the_same_request_id_is_refused_on_every_node() -> None:
    async with cluster() as members:
        leader, follower = members[0].node, members[1].node
        assert await follower.apply(b"a", request_id="key", request_payload=b"one") == 1
        for node in (leader, follower):
            assert await node.apply(b"b", request_id="key", request_payload=b"one") == 1
            with pytest.raises(RequestReusedError) as caught:
                await node.apply(b"b", request_id="key", request_payload=b"two")
            assert caught.value.outcome is Outcome.DEFINITE
        assert await applied(members) == [b"a"]


@pytest.mark.wide
async def test_a_repeated_request_gets_the_first_exception_too() -> None:
    async with cluster() as members:
        with pytest.raises(KeyError):
            await members[0].node.apply(b"raise", request_id="key")
        for member in members:
            with pytest.raises(CommandError, match="KeyError: 'asked to'"):
                await member.node.apply(b"raise", request_id="key")
        assert await applied(members) == [b"raise"]


@pytest.mark.wide
async def test_a_client_of_the_application_can_number_its_requests_itself() -> None:
    async with cluster() as members:
        leader, follower = members[0].node, members[1].node
        session = await follower.open_session()
        one, two = session.begin(), session.begin()
        assert await leader.apply(b"two", request_id=two) == 1
        assert await follower.apply(b"one", request_id=one) == 2
        assert await follower.apply(b"two", request_id=two) == 1
        session.end(one)
        session.end(two)
        assert session.begin() == SessionRequest(session.key, 3, 3)
        for node in (leader, follower):
            with pytest.raises(SessionExpiredError) as caught:
                await node.apply(b"x", request_id=SessionRequest(b"unknown!" * 2, 1, 1))
            assert caught.value.outcome is Outcome.DEFINITE
        assert await applied(members) == [b"two", b"one"]


async def test_an_expired_session_is_replaced() -> None:
    async with cluster(1) as members:
        (member,) = members
        assert await member.node.apply(b"a") == 1
        sessions = session_client(member.node)
        sessions._numbering.session = ClientSession(b"expired!" * 2)
        assert await asyncio.gather(*(member.node.apply(b"b") for _ in range(9))) == [*range(2, 11)]
        assert sessions._numbering.session.span == 0


async def test_while_a_request_hangs_later_ones_get_a_new_session(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("rafthttp.state.sessions.client._SPAN_MAX", 10)

    async with cluster(1) as members:
        node = members[0].node
        await node.apply(b"a")
        session = session_client(node)._numbering.session
        assert session is not None
        session.begin()  # and never ends
        for _ in range(30):
            await node.apply(b"b")
        assert session_client(node)._numbering.session is not session
        assert len(await applied(members)) == 31


@pytest.mark.slow
async def test_a_command_may_have_the_full_size_and_look_like_an_envelope() -> None:
    for sessions in (False, True):
        async with cluster(1, sessions=sessions) as members:
            node = members[0].node
            most = node.command_size_bytes_max
            assert most == node.config.entry_size_bytes_max - (40 if sessions else 0)
            odd = envelope.opening(b"x" * 16)
            assert await node.apply(odd) == 1
            assert await node.apply(b"x" * most) == 2
            with pytest.raises(EntryTooLargeError):
                await node.apply(b"x" * (most + 1))
            assert members[0].fsm.commands[0] == odd


async def test_without_sessions_a_request_id_is_refused() -> None:
    async with cluster(1, sessions=False) as members:
        node = members[0].node
        with pytest.raises(ConfigError, match="request_id needs"):
            await node.apply(b"a", request_id="key")
        with pytest.raises(ConfigError, match="a session needs"):
            await node.open_session()
        assert node.raft.state is State.LEADER
