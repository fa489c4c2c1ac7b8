"""The channel layer and that of channels_redis get the same calls.

Each test runs once with a real Redis, and once with a member. A second layer stands for another
process. Where `is_redis` decides, "Differences from Redis" in the manual has a row.
"""

import asyncio
import inspect
import random
import re
from collections import OrderedDict, deque
from contextlib import AsyncExitStack, asynccontextmanager, nullcontext
from datetime import date
from decimal import Decimal
from http import HTTPStatus
from types import MappingProxyType

import pytest
from channels.exceptions import ChannelFull, MessageTooLarge
from channels_redis.core import RedisChannelLayer
from cryptography.fernet import InvalidToken
from django.utils.safestring import SafeString
from fastapi import FastAPI

from harness.like_redis.redis_server import count_round_trips, list_public_methods
from harness.pages import ROOT
from harness.servers.in_process import address_of, loopback_listener, served
from harness.waiting import TIMEOUT_SECONDS
from rafthttp import Node
from rafthttp.contrib.channels import Layer
from rafthttp.contrib.channels.config import DEFAULTS

COMPARED = {
    *("new_channel", "send", "receive", "group_add", "group_discard", "group_send"),
    *("flush", "close_pools", "serialize", "deserialize"),
}
ONLY_IN_REDIS = {"connection", "consistent_hash", "create_pool", "receive_single", "wait_received"}
MESSAGE = {"type": "test"}
LAST = {"type": "last"}


@pytest.fixture(params=["redis", "rafthttp"])
def is_redis(request):
    return request.param == "redis"


@pytest.fixture
def server(request, is_redis, own_adapters):
    """A context that runs the server, and yields a function that makes layers for it."""

    @asynccontextmanager
    async def run_server():
        async with AsyncExitStack() as stack:
            if is_redis:
                url = request.getfixturevalue("redis_url")
            else:
                listener = loopback_listener()
                node = Node(address=address_of(listener))
                await stack.enter_async_context(served(node.mount(FastAPI()), listener))
                await node.cache.get("ready")
                url = f"rafthttp://{node.address}"

            def make_layer(make_host=lambda url, port: url, mixins=(), **config):
                layer_class = type("Layer", (*mixins, RedisChannelLayer if is_redis else Layer), {})
                layer = layer_class(hosts=[make_host(url, int(url.split(":")[2]))], **config)
                stack.push_async_callback(layer.close_pools)
                return layer

            yield make_layer

    return run_server()


async def read_all(layer, channel):
    """Return the messages that wait in a channel."""
    await layer.send(channel, LAST)
    messages = []
    while (message := await layer.receive(channel)) != LAST:
        messages.append(message)
    return messages


@pytest.mark.gate
def test_every_public_method_is_compared_or_shared_or_in_the_table():
    def list_parameters(method):
        parameters = inspect.signature(method).parameters.values()
        return [(parameter.name, parameter.kind, parameter.default) for parameter in parameters]

    page = (ROOT / "docs/redis/channels.md").read_text()
    rows = page.partition("## Differences from Redis")[2]
    for name in list_public_methods(RedisChannelLayer):
        original = getattr(RedisChannelLayer, name)
        if name in ONLY_IN_REDIS:
            assert f"`{name}`" in rows
            assert not hasattr(Layer, name)
        elif name in COMPARED:
            assert list_parameters(getattr(Layer, name)) == list_parameters(original)
        else:
            assert getattr(Layer, name) is original  # both inherit it from Channels
    assert Layer.extensions == RedisChannelLayer.extensions


@pytest.mark.gate
def test_the_options_have_the_same_names_and_defaults():
    parameters = inspect.signature(RedisChannelLayer).parameters
    names = parameters.keys() - {"hosts", "random_prefix_length"}
    assert {name: parameters[name].default for name in names} == DEFAULTS


@pytest.mark.gate
async def test_random_calls_deliver_the_same_messages_in_order(server):
    choose = random.Random(1).choice
    async with server as make_layer:
        layers = [make_layer(), make_layer()]
        readers = {await layer.new_channel(prefix="socket"): layer for layer in layers}
        assert all(re.fullmatch(r"socket\.[\w.]+!\w+", channel) for channel in readers)
        readers["jobs"] = layers[0]
        expected = {channel: [] for channel in readers}
        groups = {"room": set(), "room.2": set()}
        for number in range(80):
            layer = choose(layers)
            channel = choose(list(readers))
            group = choose(list(groups))
            message = {"type": "test", "number": number}
            match choose(["send", "group_add", "group_discard", "group_send"]):
                case "send":
                    assert await layer.send(channel, message) is None
                    expected[channel].append(message)
                case "group_add":
                    assert await layer.group_add(group, channel) is None
                    groups[group].add(channel)
                case "group_discard":
                    assert await layer.group_discard(group, channel) is None
                    groups[group].discard(channel)
                case "group_send":
                    assert await layer.group_send(group, MappingProxyType(message)) is None
                    for receiver in groups[group]:
                        expected[receiver].append(message)
        for channel, layer in readers.items():
            assert await read_all(layer, channel) == expected[channel]


@pytest.mark.gate
@pytest.mark.parametrize(
    ("config", "value", "received_value"),
    [
        ({}, (b"\xff", bytearray(b"a"), 2**64 - 1), [b"\xff", b"a", 2**64 - 1]),
        ({"symmetric_encryption_keys": ["key"]}, {b"a": b"b"}, {b"a": b"b"}),
        ({"serializer_format": "json"}, {1: 2**70}, {"1": 2**70}),
    ],
)
async def test_values_arrive_with_the_same_types(server, config, value, received_value):
    sent = OrderedDict(values=(value, SafeString("é"), HTTPStatus.OK, 1.0, True, None))
    received = {"values": [received_value, "é", 200, 1.0, True, None]}
    async with server as make_layer:
        layer = make_layer(**config)
        assert type(layer.serialize(sent)) is bytes
        assert layer.deserialize(layer.serialize(sent)) == received
        for channel in (await layer.new_channel(), "jobs"):
            await layer.group_add("room", channel)
            await layer.send(channel, sent)
            await layer.group_send("room", sent)
            assert repr(await read_all(layer, channel)) == repr([received, received])
            for unsupported in (date.min, Decimal(1), {1}, deque()):
                with pytest.raises(TypeError):
                    await layer.send(channel, {"value": unsupported})


@pytest.mark.gate
async def test_wrong_names_raise_the_same_errors(server):
    async with server as make_layer:
        layer = make_layer()
        for name in ("", "a b", "a:b", "é", "a!b!c", "a" * 101, b"room", 7, None):
            for call in (
                layer.send(name, MESSAGE),
                layer.receive(name),
                layer.group_add(name, "jobs"),
                layer.group_add("room", name),
                layer.group_discard(name, "jobs"),
                layer.group_discard("room", name),
                layer.group_send(name, MESSAGE),
            ):
                with pytest.raises(TypeError):
                    await call
        foreign_channel = await make_layer().new_channel()
        with pytest.raises(AssertionError):
            await layer.receive(foreign_channel)


@pytest.mark.gate
async def test_unusual_arguments_differ_as_the_table_says(server, is_redis):
    def expect(*, redis=None, here=None):
        error = redis if is_redis else here
        return pytest.raises(error) if error else nullcontext()

    async with server as make_layer:
        layer = make_layer()
        channel = await layer.new_channel()
        with expect(redis=AssertionError, here=TypeError):
            await layer.send(channel, "text")
        with expect(redis=OverflowError, here=TypeError):
            await layer.send(channel, {"number": 2**64})
        with expect(here=TypeError):
            await layer.group_send("empty", {"day": date.min})
        with expect(here=TypeError):
            await layer.new_channel("a b")
        with expect(here=MessageTooLarge):
            await layer.send("large", {"bytes": bytes(3 << 20)})
        with expect(redis=AssertionError):
            await layer.send("texts", "text")
        with expect(redis=AssertionError):
            await layer.send("reserved", {"__asgi_channel__": 1})
        with expect(redis=TypeError):
            await layer.send("a" * 100, MESSAGE)
        await layer.send("numbers", {1: 2})
        with expect(redis=ValueError):
            assert await layer.receive("numbers") == {1: 2}


@pytest.mark.gate
async def test_a_full_channel_refuses_a_send_and_drops_a_group_send(server, is_redis, monkeypatch):
    monkeypatch.setattr("rafthttp.contrib.channels.layer._RECEIPT_SECONDS", TIMEOUT_SECONDS)
    config = {"capacity": 1, "channel_capacity": {"glob*": 2, re.compile("re.ex"): 3}}
    async with server as make_layer:
        layer = make_layer(**config)
        socket = await layer.new_channel()
        for channel, capacity in {"jobs": 1, "globs": 2, "regex": 3, socket: 1}.items():
            for _ in range(capacity):
                await layer.send(channel, MESSAGE)
            with pytest.raises(ChannelFull):
                await layer.send(channel, MESSAGE)
        await layer.group_add("room", "jobs")
        await layer.group_send("room", MESSAGE)
        assert await layer.receive("jobs") == MESSAGE
        assert await read_all(layer, "jobs") == []
        for sender, channel in ((make_layer(**config), socket), (layer, await layer.new_channel())):
            with pytest.raises(ChannelFull) if is_redis else nullcontext():
                await sender.send(channel, MESSAGE)


@pytest.mark.gate
async def test_messages_and_memberships_expire(server):
    async with server as make_layer:
        brief = make_layer(expiry=1, group_expiry=1)
        await brief.send("jobs", MESSAGE)
        await brief.group_add("room", "jobs")
        await asyncio.sleep(2)  # only a lower bound, for the server's clock
        layer = make_layer()
        await layer.group_send("room", MESSAGE)
        assert await read_all(layer, "jobs") == []


@pytest.mark.gate
@pytest.mark.parametrize("prefix", ["", "shop", "shop:é *"])
async def test_prefixes_keep_layers_apart_and_flush_removes_all(server, is_redis, prefix):
    async with server as make_layer:
        layer = make_layer(prefix=prefix)
        longer = make_layer(prefix=f"{prefix}/staging")
        await longer.send("jobs", {"type": "staging"})
        for channel in (await layer.new_channel(), "jobs"):
            await layer.group_add("room", channel)
            await longer.group_send("room", {"type": "staging"})
            await layer.group_send("room", MESSAGE)
            assert await layer.close_pools() is None
            assert await read_all(layer, channel) == [MESSAGE]
            await layer.send(channel, MESSAGE)
            assert await layer.flush() is None
            await layer.group_send("room", MESSAGE)
            assert await read_all(layer, channel) == []
        assert await read_all(longer, "jobs") == ([] if is_redis else [{"type": "staging"}])


@pytest.mark.gate
async def test_all_forms_of_hosts_reach_the_server_and_its_database(server):
    async with server as make_layer:
        for make_host in (
            lambda url, port: ("127.0.0.1", port),
            lambda url, port: {"host": "127.0.0.1", "port": port},
            lambda url, port: {"address": url, "socket_keepalive": True},
            lambda url, port: {"host": "127.0.0.1", "port": port, "db": 2},
            lambda url, port: {"address": url, "db": 2},
        ):
            await make_layer(make_host).send("jobs", MESSAGE)
        assert await read_all(make_layer(), "jobs") == [MESSAGE] * 3
        assert await read_all(make_layer(lambda url, port: f"{url}/2"), "jobs") == [MESSAGE] * 2


@pytest.mark.gate
async def test_only_a_layer_with_the_key_reads_an_encrypted_message(server):
    async with server as make_layer:
        old = make_layer(symmetric_encryption_keys=["old"])
        new = make_layer(symmetric_encryption_keys=["new", b"old"])
        await old.send("jobs", MESSAGE)
        assert await new.receive("jobs") == MESSAGE
        channel = await old.new_channel()
        await old.group_add("room", channel)
        await new.group_send("room", MESSAGE)
        with pytest.raises(InvalidToken):
            await old.receive(channel)


@pytest.mark.gate
async def test_a_subclass_can_send_further_types(server):
    class WithDates:
        def serialize(self, message):
            return super().serialize(message | {"day": message["day"].isoformat()})

        def deserialize(self, message):
            fields = super().deserialize(message)
            return fields | {"day": date.fromisoformat(fields["day"])}

    async with server as make_layer:
        layer = make_layer(mixins=[WithDates])
        for channel in (await layer.new_channel(), "jobs"):
            await layer.group_add("room", channel)
            await layer.send(channel, {"day": date.min})
            await layer.group_send("room", {"day": date.max})
            assert await layer.receive(channel) == {"day": date.min}
            assert await layer.receive(channel) == {"day": date.max}


@pytest.mark.gate
async def test_the_round_trips_of_each_call(server, is_redis):
    """The client's own thread reads plain channels and broadcasts, which the count leaves out."""

    async def check_round_trips(call, *, redis, here):
        with count_round_trips() as round_trips:
            await call
            if is_redis:
                await layer.wait_received()
        assert round_trips.count == (redis if is_redis else here)

    async with server as make_layer:
        layer = make_layer()
        sockets = [await layer.new_channel() for _ in range(10)]
        for number, socket in enumerate(sockets):
            await layer.group_add("sockets", socket)
            await layer.group_add("workers", f"jobs{number}")
        await check_round_trips(layer.new_channel(), redis=0, here=0)
        for channel in (sockets[0], "jobs"):
            await check_round_trips(layer.send(channel, MESSAGE), redis=4, here=1)
        await check_round_trips(layer.receive(sockets[0]), redis=4, here=0)
        for channel in (await make_layer().new_channel(), "jobs"):
            await check_round_trips(layer.group_add("room", channel), redis=2, here=1)
            await check_round_trips(layer.group_discard("room", channel), redis=1, here=1)
        await check_round_trips(layer.group_send("empty", MESSAGE), redis=2, here=2)
        await check_round_trips(layer.group_send("sockets", MESSAGE), redis=4, here=2)
        await check_round_trips(layer.group_send("workers", MESSAGE), redis=4, here=12)
        await check_round_trips(layer.flush(), redis=1, here=4 + 11)  # 11 queues
