"""`Node(id, address, fsm=, ...)`: its arguments, its lifetime, and whom it admits."""

import asyncio
import inspect
from contextlib import AsyncExitStack, asynccontextmanager

import httpx
import pytest
from fastapi import FastAPI, Response

from harness.servers.ports import free_ports
from harness.waiting import until
from rafthttp import ConfigError, Node, StateMachine, command
from rafthttp.compat.node import join_as_first_release
from rafthttp.compat.testing import Recorder
from rafthttp.http import Listener, Principal, Refusal
from rafthttp.testing import fast_config

pytestmark = pytest.mark.filterwarnings("ignore:.* is deprecated:DeprecationWarning")

ELSEWHERE = ("192.0.2.1", 1)
"""Only ever stands in a request as its sender."""


def old_node(name="n1", port=None, **options):
    address = f"127.0.0.1:{port or free_ports(1)[0]}"
    return Node(name, address, fsm=Recorder(), config=fast_config(name), **options)


class FromElsewhere:
    """A handler to which all requests seem to come from another host."""

    def __init__(self, handler):
        self._handler = handler

    async def handle(self, request):
        request.client = ELSEWHERE
        return await self._handler.handle(request)


async def serve(stack, node, wrap=lambda handler: handler):
    await stack.enter_async_context(node)
    port = int(node.address.rpartition(":")[2])
    await stack.enter_async_context(Listener(wrap(node.handler), "127.0.0.1", port))
    return node


async def status_of(app, path="/raft", client=("127.0.0.1", 1), **headers):
    transport = httpx.ASGITransport(app, client=client)
    async with httpx.AsyncClient(transport=transport, base_url="http://node") as http:
        return (await http.post(path, headers=headers)).status_code


ADMITTED = 400  # the request to join names no server


def test_the_constructor_warns_at_the_users_line_and_keeps_todays_signature():
    with pytest.warns(DeprecationWarning, match=r"write Node\(SessionFSM\(fsm\), id=") as caught:
        node = Node(node_id="n1", address="127.0.0.1:1", fsm=Recorder(), sessions=True)
    assert [one.filename for one in caught] == [__file__]
    assert (node.id, node.config.local_id, node.sessions, node.timeout) == ("n1", "n1", True, 10)
    assert next(iter(inspect.signature(Node).parameters)) == "state_machine"


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"join": "http://127.0.0.1:2"}, "join is a list"),
        ({"join": ["127.0.0.1:1"]}, "through itself"),
        ({"join": ["ftp://127.0.0.1:2"]}, "is not http"),
        ({"join": ["https://127.0.0.1:2"]}, "is https"),
        ({"token": ""}, "empty"),
        ({"members": ["127.0.0.1:1"]}, "only one of them"),
    ],
)
def test_wrong_arguments_are_refused(options, text):
    with pytest.raises(ConfigError, match=text):
        old_node(port=1, **options)


async def test_a_subclass_keeps_its_own_attributes_and_methods():
    class Mine(Node):
        def __init__(self):
            self.state = "mine"
            super().__init__("n1", "127.0.0.1:1", fsm=Recorder(), bootstrap=True)

        def job(self):
            return "my job"

        async def asgi(self, scope, receive, send):
            self.state = "called"
            await super().asgi(scope, receive, send)

    node, app = Mine(), FastAPI()
    assert (node.state, node.job()) == ("mine", "my job")
    node.mount(app)
    async with node:
        assert (await status_of(app), node.state) == (ADMITTED, "called")


async def test_bootstrap_warns_only_without_data_and_no_variable_is_read(
    tmp_path, caplog, monkeypatch
):
    monkeypatch.setenv("RAFTHTTP_MEMBERS", "nonsense")
    for count in (1, 2):
        async with old_node(port=1, bootstrap=True, data_dir=tmp_path) as node:
            assert await node.apply(b"x") == count
    assert caplog.text.count("it will begin a second cluster") == 1


@pytest.mark.parametrize("is_old", [True, False])
async def test_lifespan_with_mount_starts_the_node_once(is_old):
    node = old_node(bootstrap=True) if is_old else Node(Recorder())
    app = FastAPI(lifespan=node.lifespan)
    node.mount(app)
    async with app.router.lifespan_context(app):
        assert await node.apply(b"x") == 1
    assert node.handler is None


async def test_mount_only_adds_routes_behind_the_middleware():
    node = old_node(bootstrap=True)

    @asynccontextmanager
    async def lifespan(app):
        await node.start()
        yield
        await node.stop()

    app = FastAPI(lifespan=lifespan)
    node.mount(app)

    @app.middleware("http")
    async def gate(request, call_next):
        return Response(status_code=418) if "stop" in request.headers else await call_next(request)

    assert await status_of(app) == await status_of(node.asgi) == 503
    async with app.router.lifespan_context(app):
        assert (await status_of(app), await status_of(app, stop="")) == (ADMITTED, 418)
    assert await status_of(app) == 503


async def test_without_a_token_only_the_own_host_is_admitted():
    async with old_node(bootstrap=True) as node:
        assert await status_of(node.asgi) == ADMITTED
        assert await status_of(node.asgi, client=ELSEWHERE) == 401
        assert await status_of(node.asgi, via="proxy") == 401


async def knows_the_word(peer):
    return Principal("member") if peer.headers.get("Word") == "please" else Refusal()


async def the_word():
    return {"Word": "please"}


@pytest.mark.slow
@pytest.mark.varying
@pytest.mark.parametrize(
    "gate",
    [{"token": "x"}, {"authorize": knows_the_word, "headers": the_word}],
    ids=["token", "rule"],
)
async def test_members_on_other_hosts_pass_the_gate_and_strangers_do_not(gate):
    async with AsyncExitStack() as stack:
        first = await serve(stack, old_node(bootstrap=True, **gate), FromElsewhere)
        second = old_node("n2", join=[f"http://{first.address}"], sessions=True, **gate)
        await serve(stack, second, FromElsewhere)
        await until(lambda: not second.joining)
        assert [await second.apply(b"x", request_id="once") for _ in range(2)] == [1, 1]
        assert await status_of(first.asgi) == 401
        stranger = await serve(stack, old_node("n3", join=[first.address], token="y"))
        assert "not authorised" in await until(lambda: stranger.join_error)
        assert len(first.raft.get_configuration().configuration.servers) == 2


async def test_a_node_without_bootstrap_and_join_waits_until_it_is_added():
    async with AsyncExitStack() as stack:
        first = await serve(stack, old_node(bootstrap=True))
        second = await serve(stack, old_node("n2"))
        await first.apply(b"x")
        assert not second.is_member
        await first.raft.add_nonvoter(second.id, second.address)
        await until(lambda: second.is_member)


@pytest.mark.slow
@pytest.mark.varying
async def test_a_member_that_left_comes_back_with_join(tmp_path):
    async with AsyncExitStack() as stack:
        first = await serve(stack, old_node(bootstrap=True))
        (port,) = free_ports(1)
        for _ in range(2):
            async with AsyncExitStack() as run:
                node = old_node("n2", port, join=[first.address], data_dir=tmp_path)
                await serve(run, node)
                await until(lambda node=node: node.is_member and not node.joining)
                await node.leave()
                assert not node.is_member


class Counter(StateMachine):
    value: int = 0

    @command
    def add(self) -> int:
        self.value += 1
        return self.value


@pytest.mark.slow
@pytest.mark.varying
async def test_nodes_with_a_state_machine_join_the_old_way():
    nodes = [
        Node(Counter, id=f"n{port}", address=f"127.0.0.1:{port}", config=fast_config(f"n{port}"))
        for port in free_ports(2)
    ]
    join_as_first_release(nodes[0], bootstrap=True, join=[], token="x")
    join_as_first_release(nodes[1], bootstrap=False, join=[nodes[0].address], token="x")
    async with AsyncExitStack() as stack:
        for node in nodes:
            await serve(stack, node)
        await until(lambda: not nodes[1].joining)
        assert sorted(await asyncio.gather(*(node.call(Counter.add) for node in nodes))) == [1, 2]
