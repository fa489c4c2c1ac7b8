"""A member asks itself for a change of members without its port, and with the same checks."""

import asyncio
import socket
import ssl
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial

import pytest
from starlette.applications import Starlette
from starlette.routing import Route

from harness.raft.memory_cluster import Recorder
from harness.servers.in_process import address_of, loopback_listener, served
from harness.waiting import until
from rafthttp import Configuration, MembershipError, Node, Server, State, StateMachine
from rafthttp.http import (
    Handler,
    Identity,
    Layer,
    Listener,
    Principal,
    Purpose,
    Refusal,
    allow_cidrs,
    bearer_token,
    client_certificate,
    dial_tcp,
    handle_change_requests,
    new_secret,
    token_headers,
    write_secret,
)
from rafthttp.raft import MemoryStore, NetworkTransport, Raft
from rafthttp.testing import fast_config

pytestmark = pytest.mark.slow


class Member:
    async def start(self, stack, name, *, host="127.0.0.1", secret=None, headers=None, **options):
        self.id = name
        self.handler = Handler(identity=secret and Identity(name, [secret]), **options)
        self.listener = await stack.enter_async_context(Listener(self.handler, "127.0.0.1", 0))
        self.port = self.listener.port
        self.address = f"{host}:{self.port}"
        self.layer = Layer("/raft", self.address, self.handler, dial_tcp(), headers=headers)
        transport = NetworkTransport(self.layer)
        self.raft = await Raft.start(fast_config(name), Recorder(), MemoryStore(), None, transport)
        changes = asyncio.create_task(handle_change_requests(self.raft, self.handler.requests()))
        self.changes = changes
        stack.push_async_callback(asyncio.wait, [changes])
        stack.push_async_callback(self.raft.shutdown)
        return self

    @property
    def voters(self):
        return sorted(voter.id for voter in self.raft.get_configuration().configuration.voters)


@asynccontextmanager
async def cluster(size, **options):
    """Yield the members, the leader first."""
    async with AsyncExitStack() as stack:
        members = [await Member().start(stack, f"n{n}", **options) for n in range(1, size + 1)]
        servers = Configuration(tuple(Server(member.id, member.address) for member in members))
        for member in members:
            await member.raft.bootstrap_cluster(servers)
        await until(lambda: all(member.raft.leader_with_id() for member in members))
        yield sorted(members, key=lambda member: member.raft.state is not State.LEADER)


async def has_left(leaving, others):
    expected = sorted(member.id for member in others)
    await until(lambda: any(member.voters == expected for member in others), f"{leaving.id} left")


@pytest.fixture
def own_name(monkeypatch):
    """`this-host.test` is a name of 127.0.0.1, without a name server."""
    look_up = socket.getaddrinfo

    def with_own_name(host, *arguments, **options):
        return look_up("127.0.0.1" if host == "this-host.test" else host, *arguments, **options)

    monkeypatch.setattr(socket, "getaddrinfo", with_own_name)


@pytest.mark.parametrize("position", [0, 1], ids=["leader", "follower"])
@pytest.mark.parametrize(
    ("own_host", "listed_host"),
    [
        ("127.0.0.1", "127.0.0.1"),
        ("127.0.0.1", "LocalHost"),
        ("127.0.0.1", "this-host.test"),
        ("this-host.test", "127.0.0.1"),
    ],
)
async def test_a_member_with_a_closed_port_leaves_by_its_own_address_alone(
    own_name, position, own_host, listed_host
):
    async with cluster(3, host=own_host) as members:
        leaving = members.pop(position)
        await leaving.listener.close()
        await leaving.layer.leave(leaving.id, f"{listed_host}:{leaving.port}", 20)
        await has_left(leaving, members)


async def test_a_follower_that_has_lost_its_leader_behind_a_closed_port_asks_the_others():
    async with cluster(3) as (leader, leaving, other):
        await leaving.listener.close()
        await leader.raft.remove_server(leaving.id)  # so that it hears of no leader again
        await until(lambda: leaving.raft.leader_with_id() is None)
        await leaving.layer.leave(leaving.id, leaving.address, 20)
        await has_left(leaving, [leader, other])


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"secret": new_secret()},
        {"authorize": bearer_token("t" * 16), "headers": token_headers("t" * 16)},
    ],
    ids=["loopback", "signed", "token"],
)
async def test_a_leader_that_a_follower_redirects_to_itself_removes_another_and_itself(options):
    async with cluster(3, **options) as (leader, follower, removed):
        await leader.listener.close()
        await leader.layer.leave(removed.id, follower.address, 20)
        assert removed.id not in leader.voters
        await leader.layer.leave(leader.id, follower.address, 20)
        await has_left(leader, [follower])


async def refusal(request):
    with pytest.raises(MembershipError) as raised:
        await request(20)
    error = raised.value
    return type(error), error.status, error.address, str(error)


async def forbid_leaving(peer):
    return Refusal("nobody leaves", 403) if peer.purpose is Purpose.LEAVE else Principal("member")


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ({"authorize": forbid_leaving}, "nobody leaves"),
        ({"authorize": bearer_token("t" * 16), "headers": token_headers("wrong")}, "token"),
    ],
)
async def test_a_member_obeys_its_own_rule_with_an_open_or_a_closed_port(options, reason):
    async with cluster(1, **options) as (member,):
        with pytest.raises(MembershipError, match=f"answered 40.*{reason}"):
            await member.layer.leave("n1", member.address, 20)
        await member.listener.close()
        with pytest.raises(MembershipError, match=f"connection refused.*answered 40.*{reason}"):
            await member.layer.leave("n1", member.address, 0.9)


@pytest.mark.parametrize(
    ("change", "reason"), [("leave", "voter"), ("readmit", "still has its state")]
)
async def test_a_single_member_gets_the_same_refusal_as_over_http(change, reason):
    async with cluster(1) as (member,):
        # Nobody reads the requests of this layer's handler, so it has to dial.
        outside = Layer("/raft", member.address, Handler(), dial_tcp())
        over_http = await refusal(partial(getattr(outside, change), "n1", member.address))
        await member.listener.close()
        own = await refusal(partial(getattr(member.layer, change), "n1", member.address))
        assert own == over_http
        assert reason in own[-1]
        assert member.voters == ["n1"]


@pytest.mark.parametrize("authorize", [client_certificate, allow_cidrs(["192.0.2.0/24"])])
async def test_rules_about_connections_admit_the_member_itself(authorize):
    async with cluster(1, authorize=authorize) as (member,):
        await member.listener.close()
        await member.layer.join("n1", member.address, 20)
        assert member.handler.first_request_at is None, "no other member can have reached it yet"


async def test_a_rule_that_needs_a_real_connection_gets_one_while_the_port_is_open():
    asked = []

    async def only_connections(peer):
        asked.append(peer.is_self)
        return await refuse_without_connection(peer)

    async with cluster(1, authorize=only_connections) as (member,):
        await member.layer.join("n1", member.address, 20)
    assert asked == [True, False]


async def refuse_without_connection(peer):
    return Principal("member") if peer.client[1] else Refusal()


async def raise_without_connection(peer):
    return Principal(f"member {1 / peer.client[1]}")


@pytest.mark.parametrize("host", ["127.0.0.1", "this-host.test"])
@pytest.mark.parametrize("authorize", [refuse_without_connection, raise_without_connection])
async def test_a_member_whose_rule_needs_a_connection_goes_on_to_the_others(
    own_name, caplog, authorize, host
):
    async with cluster(3, authorize=authorize) as (leader, leaving, other):
        await leaving.listener.close()
        await leaving.layer.leave(leaving.id, [f"{host}:{leaving.port}", leader.address], 20)
        await has_left(leaving, [leader, other])
    assert "`authorize` raised" not in caplog.text


async def test_a_member_that_has_stopped_making_changes_asks_the_others():
    async with cluster(3) as (leader, leaving, other):
        await leaving.listener.close()
        leaving.changes.cancel()
        await asyncio.wait([leaving.changes])
        # A request that waited for the handler's timeout would use up this one.
        await leaving.layer.leave(
            leaving.id, [leaving.address, leader.address], leaving.handler.timeout
        )
        await has_left(leaving, [leader, other])


async def test_a_failed_handshake_with_a_member_at_the_same_proxy_is_no_successful_join(own_name):
    async def dial(address, timeout):
        raise ssl.SSLCertVerificationError("wrong certificate")

    async with cluster(1) as (member,):
        layer = Layer("/raft", member.address, member.handler, dial)
        with pytest.raises(MembershipError, match="wrong certificate"):
            await layer.join("n1", f"this-host.test:{member.port}", 0.9)


async def test_a_proxy_that_is_down_stays_the_reason_of_a_failed_join(own_name):
    async with AsyncExitStack() as stack:
        member = await Member().start(stack, "n2")
        await member.listener.close()
        with pytest.raises(MembershipError, match=r"connection refused.*no leader"):
            await member.layer.join("n2", f"this-host.test:{member.port}", 0.9)


async def test_a_single_member_moves_before_its_port_is_open():
    async with AsyncExitStack() as stack:
        member = await Member().start(stack, "n1", host="localhost")
        await member.listener.close()
        old = Server("n1", f"127.0.0.1:{member.port}")
        await member.raft.bootstrap_cluster(Configuration((old,)))
        await member.layer.join("n1", member.address, 20)
        (moved,) = member.raft.get_configuration().configuration
        assert moved.address == member.address


async def test_a_join_that_begins_just_before_the_port_opens_succeeds(caplog):
    caplog.set_level("INFO", "rafthttp.http")
    async with cluster(1) as (leader,), AsyncExitStack() as stack:
        joining = await Member().start(stack, "n2")
        await joining.listener.close()
        join = asyncio.create_task(joining.layer.join("n2", leader.address, 20))
        await until(lambda: "cannot be reached" in caplog.text, "the leader finds the port closed")
        await stack.enter_async_context(Listener(joining.handler, "127.0.0.1", joining.port))
        await join
        assert leader.voters == ["n1", "n2"]


async def test_the_closed_port_of_another_member_is_not_taken_for_the_own():
    async with cluster(3) as (leader, closed, _):
        await closed.listener.close()
        with pytest.raises(MembershipError, match="connection refused"):
            await leader.layer.leave(closed.id, closed.address, 0.2)
        assert closed.id in leader.voters


def only_requests(node):
    """Return an application without a lifespan, so that the node outlasts its web server."""
    return Starlette(routes=[Route("/raft", node.asgi)])


@pytest.mark.wide
@pytest.mark.parametrize("make_state", [Recorder, lambda: StateMachine], ids=["bytes", "typed"])
async def test_a_node_that_leads_leaves_behind_its_closed_port(tmp_path, make_state):
    write_secret(tmp_path / "secret", new_secret())
    async with AsyncExitStack() as stack:
        listeners = {}
        for name in ("n1", "n2"):
            listeners[name] = stack.enter_context(loopback_listener())
        addresses = [address_of(listener) for listener in listeners.values()]
        nodes = {}
        servers = {}
        for name, listener in listeners.items():
            nodes[name] = Node(
                make_state(),
                id=name,
                address=address_of(listener),
                members=addresses,
                data_dir=tmp_path / name,
                secret_file=tmp_path / "secret",
                config=fast_config(name),
            )
            await stack.enter_async_context(nodes[name])
            servers[name] = await stack.enter_async_context(AsyncExitStack())
            await servers[name].enter_async_context(served(only_requests(nodes[name]), listener))
        await until(lambda: all(node.leader and not node.joining for node in nodes.values()))
        name = nodes["n1"].leader.id
        await servers[name].aclose()
        await nodes.pop(name).leave(timeout=20)
        (other,) = nodes.values()
        await until(lambda: len(other.raft.get_configuration().configuration.servers) == 1)
