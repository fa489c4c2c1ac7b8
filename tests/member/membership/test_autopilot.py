"""Autopilot: its decisions as tables, and the changes that it makes in real clusters."""

import asyncio
import ssl
import time
from collections.abc import AsyncGenerator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from typing import Any, BinaryIO

import pytest
from starlette.applications import Starlette

from harness.servers.in_memory import in_memory
from harness.servers.in_process import address_of, loopback_listener, served
from harness.suite.sizes import some_quick
from harness.waiting import until
from rafthttp import (
    FSM,
    AutopilotConfig,
    BytesSnapshot,
    Config,
    ConfigError,
    Configuration,
    Log,
    Node,
    Server,
    ServerAddress,
    ServerHealth,
    ServerID,
    State,
    Suffrage,
)
from rafthttp.http import Handler, Layer, Listener, dial_tcp
from rafthttp.http.security.identity import Identity
from rafthttp.member.membership.autopilot import Autopilot
from rafthttp.member.membership.decisions import Decision, Promote, Remove, decide
from rafthttp.raft import (
    LatestConfiguration,
    MemorySnapshotStore,
    MemoryStore,
    NetworkTransport,
    PeerProgress,
    Raft,
)
from rafthttp.raft.errors import (
    PeerUnreachableError,
    RemoteError,
    TransportError,
    UnknownLeaderError,
)
from rafthttp.support.supervisor import BackgroundTasks

# -- the decision

CLEANS = AutopilotConfig(
    server_stabilization_time=10.0,
    cleanup_dead_servers=True,
    dead_server_last_contact_threshold=60.0,
)


def server(number: int, kind: str) -> ServerHealth:
    """`v` voter, `n` nonvoter, `s` staging; then `+` well, `~` lagging, `-` silent, `x` dead."""
    suffrage = {"v": Suffrage.VOTER, "n": Suffrage.NONVOTER, "s": Suffrage.STAGING}[kind[0]]
    silent = {"+": 0.0, "~": 0.0, "-": 59.0, "x": 60.0 + number}[kind[1]]
    healthy = kind[1] == "+"
    return ServerHealth(
        ServerID(f"n{number}"),
        ServerAddress(f"n{number}:1"),
        suffrage,
        healthy,
        silent,
        0 if healthy else 99,
        100.0 if healthy else None,
        silent,
    )


def first(config: AutopilotConfig, servers: list[ServerHealth]) -> Decision | None:
    return next(iter(decide(config, servers)), None)


@pytest.mark.parametrize(
    ("servers", "removed"),
    [
        ("v+ v+ v+ v+ vx", "n5"),
        ("v+ v+ v+ v+ v+", None),
        ("v+ v+ v+ v+ v-", None),  # silent, but not for long enough
        ("v+ v+ vx", None),  # two could not lose one
        ("v+ vx", None),
        ("v+ v+ v+ vx", "n4"),  # a replacement has come
        ("v+ v+ v~ vx", None),  # of the three left one is not well
        ("v+ v+ v- vx", None),
        ("v+ v+ v+ vx vx", "n5"),  # the longest silent first, one at a time
        ("v+ v+ vx vx vx", None),  # not even a majority
        ("v+ v+ v~ v~ vx", None),  # two healthy of four left
        ("v+ v+ v+ v~ vx", "n5"),
        ("v+ v+ v+ v~ v~ vx", "n6"),  # three healthy of five left
        ("v+ v+ v+ v~ v~ v~ vx", None),  # three of six are no majority
        ("v+ v+ v+ v+ vx vx vx", "n7"),
        ("v+ v+ v+ nx", "n4"),
        ("v+ nx", "n2"),  # without a vote it takes nothing away
        ("v+ sx", "n2"),
        ("v+ v+ vx nx", "n4"),
        ("v+ v+ v+ v+ nx vx", "n5"),  # those without a vote first
        ("v+ v+ v+ n-", None),
    ],
)
def test_a_dead_server_is_removed_only_if_enough_healthy_ones_are_left(
    servers: str, removed: str | None
) -> None:
    seen = [server(number, kind) for number, kind in enumerate(servers.split(), 1)]
    decision = first(CLEANS, seen)
    assert (decision and decision.server.id) == removed
    assert decision is None or isinstance(decision, Remove)
    assert not decide(replace(CLEANS, cleanup_dead_servers=False), seen)


def test_min_quorum_voters_are_always_left() -> None:
    seen = [server(n, kind) for n, kind in enumerate(["v+"] * 4 + ["vx"], 1)]
    assert decide(replace(CLEANS, min_quorum=4), seen)
    assert not decide(replace(CLEANS, min_quorum=5), seen)
    without_vote = [*seen, server(6, "nx")]
    decision = first(replace(CLEANS, min_quorum=5), without_vote)
    assert decision is not None
    assert decision.server.id == "n6"


@pytest.mark.parametrize(
    ("kind", "stable_for", "promoted"),
    [
        ("s+", 10.0, True),
        ("s+", 9.9, False),
        ("s+", None, False),
        ("s-", None, False),
        ("n+", 100.0, False),  # added by add_nonvoter: it stays one
        ("v+", 100.0, False),
    ],
)
def test_only_a_stable_staging_server_gets_its_vote(
    kind: str, stable_for: float | None, promoted: bool
) -> None:
    """S59: a server that cannot be reached gets no vote, which would put the quorum at risk."""
    joiner = replace(server(2, kind), stable_for=stable_for)
    decision = first(CLEANS, [server(1, "v+"), joiner])
    assert decision == (Promote(joiner) if promoted else None)


def test_a_promotion_comes_before_a_removal() -> None:
    seen = [server(n, kind) for n, kind in enumerate(["v+", "v+", "v+", "vx", "s+"], 1)]
    assert [type(decision) for decision in decide(CLEANS, seen)] == [Promote, Remove]


@pytest.mark.parametrize(
    ("changes", "says"),
    [
        ({"min_quorum": 2}, "min_quorum is 2; it must be from 3"),
        ({"server_stabilization_time": -1}, "server_stabilization_time"),
        ({"server_stabilization_time": float("nan")}, "server_stabilization_time"),
        ({"max_trailing_logs": 0}, "max_trailing_logs"),
        ({"last_contact_threshold": 0}, "last_contact_threshold"),
        ({"update_interval": 0}, "update_interval"),
        (
            {"dead_server_last_contact_threshold": 2.0},
            r"must be above last_contact_threshold \(2\)",  # twice the heartbeat timeout
        ),
        (
            {"dead_server_last_contact_threshold": 5.0, "last_contact_threshold": 5.0},
            r"above last_contact_threshold \(5\)",
        ),
    ],
)
def test_settings_out_of_bounds_are_refused(changes: dict[str, Any], says: str) -> None:
    with pytest.raises(ConfigError, match=says):
        Node(Nothing(), id="n1", address="h:1", autopilot=AutopilotConfig(**changes))


# -- on real sockets


class Nothing(FSM):
    def apply(self, log: Log) -> int:
        return len(log.data)

    def snapshot(self) -> BytesSnapshot:
        return BytesSnapshot(b"")

    def restore(self, source: BinaryIO) -> None:
        """Nothing to restore."""


QUICK = AutopilotConfig(
    last_contact_threshold=0.5,
    cleanup_dead_servers=True,
    dead_server_last_contact_threshold=1.0,
    update_interval=0.1,
)


class Members:
    """Nodes of one cluster in one event loop; each may be killed, or frozen."""

    def __init__(self, autopilot: AutopilotConfig) -> None:
        self.autopilot = autopilot
        self.nodes: list[Node] = []
        self._stacks: dict[str, AsyncExitStack] = {}

    async def add(self) -> Node:
        listener = loopback_listener()
        # Nobody serves at the last address: it makes the first node accept others.
        addresses = [*(node.address for node in self.nodes), address_of(listener), "127.0.0.1:1"]
        node = Node(
            Nothing(),
            **in_memory(len(addresses) - 1, addresses),
            config=Config(
                heartbeat_timeout=0.3,
                election_timeout=0.3,
                leader_lease_timeout=0.3,
            ),
            autopilot=self.autopilot,
        )
        app = Starlette()
        node.mount(app)
        stack = self._stacks[node.id] = AsyncExitStack()
        await stack.enter_async_context(served(app, listener))
        self.nodes.append(node)
        return node

    async def kill(self, node: Node) -> None:
        await self._stacks.pop(node.id).aclose()

    async def close(self) -> None:
        for stack in reversed(self._stacks.values()):
            await stack.aclose()


@asynccontextmanager
async def cluster(size: int, autopilot: AutopilotConfig = QUICK) -> AsyncGenerator[Members]:
    members = Members(autopilot)
    try:
        for _ in range(size):
            await members.add()
        await until(lambda: voters(members.nodes[0]) == size, "all are voters")
        yield members
    finally:
        await members.close()


def voters(node: Node) -> int:
    return len(node.raft.get_configuration().configuration.voters)


def ids(node: Node) -> list[str]:
    return sorted(server.id for server in node.raft.get_configuration().configuration)


def silent_for(leader: Node, of: Node) -> float:
    """Return for how many seconds a member has been silent; 0 if this node does not lead."""
    return next((one.silent_for for one in servers_of(leader) if one.id == of.id), 0.0)


def servers_of(leader: Node) -> Sequence[ServerHealth]:
    now = leader.health()
    return () if now is None else now.servers


def suffrage(node: Node, of: Node) -> Suffrage | None:
    found = node.raft.get_configuration().configuration.get(of.id)
    return None if found is None else found.suffrage


@pytest.mark.wide
async def test_a_dead_server_is_removed_once_a_replacement_has_joined() -> None:
    async with cluster(4) as members:
        n1, _, n3, n4 = members.nodes
        await members.kill(n4)
        await until(lambda: ids(n1) == ["n1", "n2", "n3"], "n4 is removed")
        # Of three none can be spared.
        await members.kill(n3)
        await until(lambda: silent_for(n1, n3) > 1.5, "n3 is dead for all it knows")
        assert ids(n1) == ["n1", "n2", "n3"]
        now = n1.health()
        assert now is not None
        assert (now.healthy, now.failure_tolerance) == (False, 0)
        assert {one.id for one in now.servers if not one.healthy} == {n3.id}
        # A replacement joins, and n3 may go.
        await members.add()
        await until(lambda: ids(n1) == ["n1", "n2", "n5"], "n3 is replaced")
        assert await n1.apply(b"12") == 2


@pytest.mark.wide
async def test_a_founder_gives_votes_to_two_of_those_that_join_and_later_to_another() -> None:
    config = replace(QUICK, cleanup_dead_servers=False, voters=3)
    async with cluster(1, config) as members:
        n1, *others = members.nodes[0], *[await members.add() for _ in range(4)]
        await until(lambda: all(n.leader and not n.joining for n in others), "all have joined")
        assert (voters(n1), len(ids(n1))) == (3, 5)
        dead = next(node for node in others if suffrage(n1, node) is Suffrage.VOTER)
        await members.kill(dead)
        await until(lambda: suffrage(n1, dead) is Suffrage.NONVOTER, "it has lost its vote")
        assert voters(n1) == 3


@pytest.mark.wide
async def test_no_server_is_removed_unless_the_setting_is_on() -> None:
    async with cluster(4, replace(QUICK, cleanup_dead_servers=False)) as members:
        n1, *_, n4 = members.nodes
        await members.kill(n4)

        await until(lambda: silent_for(n1, n4) > 1.5, "n4 is silent")
        assert len(ids(n1)) == 4


@pytest.mark.slow
async def test_a_pause_of_the_leader_is_no_answer_of_a_dead_server() -> None:
    async with cluster(3) as members:
        n1, _, n3 = members.nodes
        await members.kill(n3)
        await until(lambda: silent_for(n1, n3) > 2 * n1.config.leader_lease_timeout, "n3 is dead")
        before = silent_for(n1, n3)
        time.sleep(n1.config.heartbeat_timeout / 2)  # noqa: ASYNC251 - as a handler that blocks
        await n1.apply(b"12")
        assert silent_for(n1, n3) >= before


@pytest.mark.wide
async def test_a_staging_server_gets_its_vote_and_a_nonvoter_does_not() -> None:
    async with cluster(3) as members:
        n1, by_hand, staging = members.nodes
        await n1.raft.demote_voter(by_hand.id)
        await n1.raft.demote_voter(staging.id)
        await n1.raft.add_staging(staging.id, staging.address)
        await until(lambda: suffrage(n1, staging) is Suffrage.VOTER, "n3 is promoted")

        def stable() -> float:
            stable_for = (one.stable_for for one in servers_of(n1) if one.id == by_hand.id)
            return next(stable_for, None) or 0.0

        await until(lambda: stable() > 0.5, "n2 is well, and seen several times")
        assert suffrage(n1, by_hand) is Suffrage.NONVOTER


@pytest.mark.slow
async def test_a_server_gets_its_vote_after_the_stabilization_time() -> None:
    async with cluster(1, replace(QUICK, server_stabilization_time=1.0)) as members:
        (n1,) = members.nodes
        loop = asyncio.get_running_loop()
        n2 = await members.add()
        await until(lambda: suffrage(n1, n2) is Suffrage.STAGING, "n2 is added")
        began = loop.time()
        await until(lambda: suffrage(n1, n2) is Suffrage.VOTER, "n2 is promoted")
        assert loop.time() - began > 0.9
        await until(lambda: not n2.joining, "the request to join is answered")


@pytest.mark.wide
async def test_the_next_leader_goes_on_with_a_joining_server() -> None:
    """The log says that it is joining, so it need not ask again."""
    slow = replace(QUICK, server_stabilization_time=1.0)
    async with cluster(1, slow) as members:
        members.autopilot = QUICK
        (n1,) = members.nodes
        n2, n3, n4 = (await members.add(), await members.add(), await members.add())
        await until(lambda: voters(n1) == 4 and not n4.joining, "four vote")
        await n1.raft.demote_voter(n4.id)
        # As the join's first half does; the leader, which would wait, dies before the second.
        await n1.raft.add_staging(n4.id, n4.address)
        await members.kill(n1)
        others = (n2, n3, n4)
        await until(lambda: any(n.raft.state is State.LEADER for n in others), "another leads")
        await until(lambda: suffrage(n4, n4) is Suffrage.VOTER, "n4 is promoted")


@pytest.mark.slow
async def test_only_the_leader_reports_health() -> None:
    async with cluster(2) as members:
        n1, n2 = members.nodes
        assert n2.health() is None

        def well() -> bool:
            now = n1.health()
            return now is not None and all(s.stable_for is not None for s in now.servers)

        await until(well, "all are well")
        now = n1.health()
        assert now is not None
        assert {one.id for one in now.servers} == {"n1", "n2"}
        assert now.failure_tolerance == 0
        assert now.healthy
        assert all((server.last_contact or 0) < 0.5 for server in now.servers)
    assert n1.health() is None


@asynccontextmanager
async def reader_of_the_parts(member: Node) -> AsyncGenerator[Server]:
    handler = Handler(identity=Identity("reader", member.handler.identity.secrets))
    listener = Listener(handler, "127.0.0.1", 0)
    await listener.start()
    layer = Layer("/raft", f"127.0.0.1:{listener.port}", handler, dial_tcp())
    stores = MemoryStore(), MemorySnapshotStore()
    raft = await Raft.start(Config("reader"), Nothing(), *stores, NetworkTransport(layer))
    try:
        yield Server(raft.id, layer.address, Suffrage.NONVOTER)
    finally:
        await raft.shutdown()
        await listener.close()


@pytest.mark.wide
async def test_a_reader_that_is_no_node_gets_no_vote() -> None:
    config = replace(QUICK, cleanup_dead_servers=False, voters=3)
    async with cluster(3, config) as members, reader_of_the_parts(members.nodes[0]) as reader:
        n1, _, n3 = members.nodes
        await n1.raft.add_nonvoter(reader.id, reader.address)
        await n1.raft.wait_caught_up(reader.id, timeout=10)
        await members.kill(n3)
        await until(lambda: silent_for(n1, n3) > 2.5, "n3 has long been dead")
        assert n1.raft.get_configuration().configuration.get(reader.id) == reader
        n4 = await members.add()
        await until(lambda: suffrage(n1, n3) is Suffrage.NONVOTER, "n3 is replaced")
        assert suffrage(n1, n4) is Suffrage.VOTER


# -- before a removal, against a small model of a server


def refused_certificate(verify_code: int) -> TransportError:
    error = TransportError("no TLS connection")
    error.__cause__ = ssl.SSLCertVerificationError()
    error.__cause__.verify_code = verify_code
    return error


class ModelRaft:
    """The leader of five servers, of which n5 is silent.

    Attributes:
        answer: what happens when n5 is dialled.
        leads: whether a quorum confirms the leader.
        heard_again: whether n5 answers while the quorum is asked.
        answering: ids of servers that are silent, but answer when they are dialled.
        behind: ids of servers that never catch up.
    """

    def __init__(self) -> None:
        self.id = ServerID("n1")
        self.state = State.LEADER
        self.current_term = 3
        self.commit_index = 7
        servers = tuple(Server(ServerID(f"n{n}"), ServerAddress(f"n{n}:1")) for n in range(1, 6))
        self.latest = LatestConfiguration(Configuration(servers), 7)
        self.answer: Exception | str = PeerUnreachableError("nobody there")
        self.leads = True
        self.heard_again = False
        self.dialled = 0
        self.answering: set[str] = set()
        self.behind: set[str] = set()
        self.removed: list[tuple[str, int]] = []
        self._silent_since = asyncio.get_running_loop().time()

    def get_configuration(self) -> LatestConfiguration:
        return self.latest

    def peer_progress(self, server_id: ServerID) -> PeerProgress:
        now = asyncio.get_running_loop().time()
        is_silent = server_id == "n5" or server_id in self.answering
        match = 6 if server_id in self.behind else 7
        return PeerProgress(match, self._silent_since if is_silent else now)

    async def verify_leader(self, *, timeout: float | None = None) -> None:
        if self.heard_again:
            self._silent_since = asyncio.get_running_loop().time()
        if not self.leads:
            raise UnknownLeaderError("it does not")

    async def identify(self, server: Server, *, timeout: float) -> ServerID:
        if server.id in self.answering:
            raise RemoteError("this server has no state")
        assert server.address == "n5:1"
        self.dialled += 1
        if isinstance(self.answer, Exception):
            raise self.answer
        return ServerID(self.answer)

    async def add_voter(
        self,
        server_id: ServerID,
        address: ServerAddress,
        prev_index: int = 0,
        *,
        timeout: float | None = None,
    ) -> int:
        raise AssertionError("no server is joining")

    async def remove_server(
        self, server_id: ServerID, prev_index: int = 0, *, timeout: float | None = None
    ) -> int:
        self.removed.append((server_id, prev_index))
        self.latest = LatestConfiguration(self.latest.configuration.without(server_id), 8)
        self.commit_index = 8
        return 8


@pytest.mark.parametrize(
    ("changes", "is_removed"),
    some_quick(
        [
            ({}, True),
            ({"answer": "n9"}, True),  # another server is at its address
            ({"answer": "n5"}, False),
            ({"answer": RemoteError("this server has no state")}, False),
            ({"answer": refused_certificate(10)}, False),  # it has expired
            ({"answer": refused_certificate(20)}, True),  # it is a stranger's
            ({"leads": False}, False),
            ({"heard_again": True}, False),
        ],
        every=4,
    ),
)
async def test_a_dead_server_that_answers_at_the_last_moment_is_not_removed(
    changes: dict[str, Any], *, is_removed: bool
) -> None:
    raft = ModelRaft()
    for name, value in changes.items():
        setattr(raft, name, value)
    config = replace(QUICK, update_interval=0.02, dead_server_last_contact_threshold=0.6)
    tasks = BackgroundTasks(raft.id)
    Autopilot(raft, config, 0.1).start(tasks)
    try:
        await until(lambda: raft.dialled >= 1 + (not is_removed), "it is dialled")
        if is_removed:
            await until(lambda: raft.removed, "it is removed")
    finally:
        await tasks.close()
    assert raft.removed == ([("n5", 7)] if is_removed else [])


@pytest.mark.parametrize("blocker", ["answers", "never catches up"])
async def test_a_change_that_is_impossible_does_not_delay_a_removal(
    blocker: str, caplog: pytest.LogCaptureFixture
) -> None:
    raft = ModelRaft()
    if blocker == "answers":
        raft.answering = {"n4"}
    else:
        raft.behind = {"n6"}
        joiner = Server(ServerID("n6"), ServerAddress("n6:1"), Suffrage.STAGING)
        members = raft.latest.configuration.with_server(joiner)
        raft.latest = LatestConfiguration(members, 7)
    config = replace(QUICK, update_interval=0.02, dead_server_last_contact_threshold=0.6)
    tasks = BackgroundTasks(raft.id)
    Autopilot(raft, config, 0.1).start(tasks)
    try:
        await until(lambda: raft.removed, "the dead one is removed")
    finally:
        await tasks.close()
    assert raft.removed == [("n5", 7)]
    assert caplog.text.count("autopilot does not remove n4") == (blocker == "answers")


async def test_no_change_begins_before_the_last_one_is_committed() -> None:
    raft = ModelRaft()
    raft.latest = LatestConfiguration(raft.latest.configuration, 8)
    config = replace(QUICK, update_interval=0.02, dead_server_last_contact_threshold=0.6)
    autopilot = Autopilot(raft, config, 0.1)
    tasks = BackgroundTasks(raft.id)
    autopilot.start(tasks)

    def silent() -> float:
        now = autopilot.health()
        return 0.0 if now is None else now.servers[4].silent_for

    try:
        await until(lambda: silent() > 0.8, "it is dead for a while")
        assert raft.dialled == 0
        raft.commit_index = 8
        await until(lambda: raft.removed, "it is removed")
    finally:
        await tasks.close()


# -- members that stop, against the same model


class MovingVotes(ModelRaft):
    """All five servers are healthy, and n1 to n3 vote.

    Attributes:
        history: the numbers of the voters after each change, such as `124`.
    """

    def __init__(self) -> None:
        super().__init__()
        self.history: list[str] = []
        for name in ("n4", "n5"):
            self._set(name, Suffrage.NONVOTER)
        self.history.clear()

    def _set(self, name: str, suffrage: Suffrage) -> None:
        server = Server(ServerID(name), ServerAddress(f"{name}:1"), suffrage)
        members = self.latest.configuration.with_server(server)
        self.latest = LatestConfiguration(members, 7)
        self.history.append("".join(sorted(voter.id[1] for voter in members.voters)))

    def peer_progress(self, _server_id: ServerID) -> PeerProgress:
        return PeerProgress(7, asyncio.get_running_loop().time())

    async def wait_caught_up(self, _server_id: ServerID, **_: float) -> None:
        pass

    async def add_voter(self, server_id: ServerID, *_: object, **__: float) -> None:
        self._set(server_id, Suffrage.VOTER)

    async def demote_voter(self, server_id: ServerID, *_: object, **__: float) -> None:
        self._set(server_id, Suffrage.NONVOTER)


async def check_with_stopping(raft: MovingVotes, stopping: str) -> None:
    tasks = BackgroundTasks(raft.id)
    autopilot = Autopilot(raft, AutopilotConfig(voters=3), 10.0)
    autopilot.start(tasks, find_stopping=stopping.split)
    await tasks.close()  # only the check below runs
    await autopilot.check_now()


@pytest.mark.parametrize(
    ("stopping", "history"),
    [
        ("n4", []),
        ("n3", ["1234", "124"]),
        ("n3 n4", ["1235", "125"]),
        ("n3 n4 n5", []),  # no member stays that could take the vote
        ("n2 n3", ["1234", "134", "1345", "145"]),
        ("n1 n2 n3 n4 n5", []),
    ],
)
async def test_the_vote_of_a_member_that_stops_moves_at_once_to_one_that_stays(
    stopping: str, history: list[str], caplog: pytest.LogCaptureFixture
) -> None:
    raft = MovingVotes()
    await check_with_stopping(raft, stopping)
    assert raft.history == history
    assert "has not been healthy" not in caplog.text


async def test_a_change_that_times_out_is_logged_with_that_reason(
    caplog: pytest.LogCaptureFixture,
) -> None:
    class TimingOut(MovingVotes):
        async def demote_voter(self, *_: object, **__: float) -> None:
            raise TimeoutError

    caplog.set_level("INFO", "rafthttp.node.autopilot")
    await check_with_stopping(TimingOut(), "n3")
    assert "could not demote n3, and will try again: timed out" in caplog.text
