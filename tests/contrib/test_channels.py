"""The channel layer, with a real member in the event loop of the test.

Two layers share nothing but their client, so the second stands for another process.
"""

import asyncio
import gc
import math
import os
import random
import re
import sys
import time
from collections import OrderedDict
from contextlib import asynccontextmanager, suppress
from datetime import date

import pytest
from asgiref.sync import async_to_sync
from channels.exceptions import ChannelFull, MessageTooLarge
from channels.worker import Worker
from django.core.exceptions import ImproperlyConfigured
from django.utils.module_loading import import_string
from django.utils.safestring import mark_safe
from fastapi import FastAPI

from harness.pages import block, run_python
from harness.processes.program import Program
from harness.servers.in_process import address_of, loopback_listener, served
from harness.servers.typed_nodes import Empty, TypedNodes
from harness.waiting import TIMEOUT_SECONDS, until
from rafthttp import Node
from rafthttp.client.features.queues import ClientConsumer
from rafthttp.contrib.channels import Layer, backlog, inboxes, logs, readers
from rafthttp.features.queues import calls
from rafthttp.raft.support.log_limit import BURST_LINES


@pytest.fixture(autouse=True)
def own_warnings(monkeypatch):
    monkeypatch.setattr(logs.warning_limit, "_problems", OrderedDict())


@pytest.fixture
def later(monkeypatch):
    """Sets the clock of the inboxes, which otherwise stands still."""
    now = [0.0]
    monkeypatch.setattr(inboxes, "monotonic", lambda: now[0])
    return lambda seconds: now.__setitem__(0, now[0] + seconds)


@asynccontextmanager
async def layers(**config):
    listener = loopback_listener()
    node = Node(address=address_of(listener))
    async with served(node.mount(FastAPI()), listener):
        await node.cache.get("ready")
        pair = Layer(node.address, **config), Layer(node.address, **config)
        yield node, *pair
        for layer in pair:
            await layer.close()


def message(number):
    return {"type": "test", "number": number}


async def numbers(layer, channel, count):
    return [(await layer.receive(channel))["number"] for _ in range(count)]


async def unread(layer, channel):
    """Return the numbers in front of a last message, which this sends once there is room."""

    async def read():
        found = []
        while (number := (await layer.receive(channel))["number"]) != "end":
            found.append(number)
        return found

    reading = asyncio.create_task(read())
    while True:
        with suppress(ChannelFull):
            await layer.send(channel, message("end"))
            return await reading
        await asyncio.sleep(0)


async def joined(layer, group="room"):
    await layer.group_add(group, channel := await layer.new_channel())
    return channel


async def cancel(task):
    task.cancel()
    with suppress(asyncio.CancelledError):
        return await task


@pytest.mark.wide
async def test_a_group_send_is_one_entry_and_all_channels_get_one_order():
    async with layers() as (node, one, other):
        await one.group_send("nobody", message(0))  # opens the session
        index = node.raft.last_index
        members = [(layer, await joined(layer)) for layer in (one, other) * 10]
        await asyncio.gather(*(members[n][0].group_send("room", message(n)) for n in range(20)))
        assert node.raft.last_index - index == 20
        first, *rest = [await unread(*member) for member in members]
        assert sorted(first) == list(range(20))
        assert rest == [first] * 19


@pytest.mark.wide
async def test_joining_and_leaving_do_not_overtake_a_message():
    async with layers() as (_, layer, _):
        channel = await layer.new_channel()
        for number in range(10):
            await layer.group_send("room", message("outside"))
            await layer.group_add("room", channel)
            await layer.group_add("room", channel)
            await layer.group_send("room", message(number))
            await layer.group_discard("room", channel)
        assert await unread(layer, channel) == list(range(10))


@pytest.mark.slow
async def test_another_process_adds_reaches_and_discards_a_channel_but_cannot_read_it():
    async with layers() as (_, owner, other):
        channel = await owner.new_channel()
        await other.group_add("room", channel)
        await other.group_send("room", message(1))
        await other.send(channel, message(2))
        await other.group_discard("room", channel)
        await other.group_send("room", message(3))
        assert await unread(owner, owner.non_local_name(channel)) == [1, 2]
        with pytest.raises(AssertionError, match="not from `new_channel`"):
            await other.receive(channel)


@pytest.mark.slow
@pytest.mark.parametrize("plain", [None, "jobs"])
async def test_a_full_channel_refuses_a_send_and_drops_that_of_a_group(plain, caplog):
    async with layers(capacity=9, channel_capacity={"tiny*": 2, re.compile("j"): 2}) as (_, one, _):
        await one.group_add("room", slow := plain or await one.new_channel("tiny"))
        quick = await joined(one)
        for number in range(4):
            await one.group_send("room", message(number))
        with pytest.raises(one.ChannelFull):
            await one.send(slow, message(4))
        assert await unread(one, quick) == [0, 1, 2, 3]
        assert await unread(one, slow) == [0, 1]
        assert caplog.text.count(f"{slow!r} is full") == 2


@pytest.mark.slow
async def test_only_a_burst_may_exceed_the_capacity_of_a_reader_that_kept_up(later, caplog):
    async with layers(capacity=2) as (_, layer, _):
        first = asyncio.create_task(layer.receive(channel := await joined(layer)))
        for number in range(6):
            await layer.group_send("room", message(number))
        later(backlog.BURST_SECONDS)
        for number in range(6, 30):
            await layer.group_send("room", message(number))
        assert await first == message(0)
        assert await unread(layer, channel) == [1, 2, 3, 4, 5, 6, 7]
        assert caplog.text.count("is full") == BURST_LINES


@pytest.mark.slow
async def test_messages_and_memberships_expire_with_a_warning(later, caplog):
    async with layers(expiry=5, group_expiry=8) as (_, layer, _):
        channel, renewed = await joined(layer), await joined(layer)
        await layer.send(channel, message("old"))
        later(4)
        await layer.group_add("room", renewed)
        await layer.group_send("room", message(1))
        later(2)
        assert await numbers(layer, channel, 1) == [1]
        later(2)
        await layer.group_send("room", message(2))
        assert (await unread(layer, channel), await unread(layer, renewed)) == ([], [1, 2])
        assert "lost 1 messages" in caplog.text
        assert "`group_expiry`" in caplog.text


@pytest.mark.slow
async def test_closed_sockets_leave_nothing_behind(later, caplog):
    async with layers() as (_, layer, _):
        tidy, careless, alive = [await joined(layer) for _ in range(3)]
        await cancel(asyncio.create_task(layer.receive(tidy)))
        await layer.group_send("room", message(1))
        await layer.group_discard("room", tidy)
        assert await numbers(layer, alive, 1) == [1]
        for warnings in ([], [True]):  # one expired message does not end a membership
            later(61)
            await layer.group_send("room", message(2))
            assert await numbers(layer, alive, 1) == [2]
            logged = [one.getMessage() for one in caplog.records if "channels" in one.name]
            assert [careless in line for line in logged] == warnings
        later(61)
        await layer.group_discard("room", tidy)
        later(61)
        await layer.group_discard("room", alive)
        left = layer._process.inboxes
        assert (left._backlogs, left._groups, left._receipts) == ({}, {}, {})


async def test_a_layer_that_is_dropped_stops_listening():
    async with layers() as (node, _, _):
        await (layer := Layer(node.address)).new_channel()
        listeners = layer._process.feed._listeners
        assert listeners._listeners
        del layer
        gc.collect()
        await until(lambda: not listeners._listeners)


async def test_a_gap_and_a_foreign_broadcast_are_logged_and_the_layer_goes_on(caplog):
    async with layers() as (node, layer, _):
        channel = await joined(layer)
        layer._process.feed._listener.take(0, None)
        await node._ask(calls.publish("channels/asgi", b"\xc1"))
        await layer.group_send("room", message(1))
        assert await unread(layer, channel) == [1]
        assert "has missed messages" in caplog.text
        assert "cannot read" in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize("plain", [None, "jobs"])
async def test_a_receive_that_is_cancelled_at_any_moment_loses_nothing(plain):
    async with layers() as (_, layer, other):
        channel, found = plain or await layer.new_channel(), []
        for number in range(20):
            receiving = asyncio.create_task(layer.receive(channel))
            sending = asyncio.create_task(other.send(channel, message(number)))
            await asyncio.wait([receiving], timeout=number / 2000)
            if received := await cancel(receiving):
                found.append(received["number"])
            await sending
        assert found + await unread(layer, channel) == list(range(20))


@pytest.mark.slow
async def test_a_message_that_a_cancelled_receive_has_removed_waits_for_the_next(monkeypatch):
    async def flush_and_stall(consumer):
        await flush(consumer)
        removed.set()
        await asyncio.Event().wait()

    flush, removed = ClientConsumer.aflush, asyncio.Event()
    async with layers() as (_, layer, _):
        await layer.send("jobs", message(1))
        with monkeypatch.context() as patch:
            patch.setattr(ClientConsumer, "aflush", flush_and_stall)
            receiving = asyncio.create_task(layer.receive("jobs"))
            await removed.wait()
            await cancel(receiving)
        assert await unread(layer, "mail") == []
        assert await unread(layer, "jobs") == [1]


@pytest.mark.wide
async def test_each_message_of_a_plain_channel_reaches_one_of_its_workers():
    async def application(scope, receive, send):
        while True:
            found.append((await receive())["number"])

    found = []
    async with layers() as (_, one, other):
        await one.group_add("room", "jobs")
        await one.group_add("room", "left")
        await other.group_discard("room", "left")
        workers = [Worker(application, ["jobs"], layer) for layer in (one, other, other)]
        tasks = [asyncio.create_task(worker.listener("jobs")) for worker in workers]
        for number in range(20):
            await other.group_send("room", message(number))
        await until(lambda: len(found) >= 20)
        for worker, task in zip(workers, tasks, strict=True):
            await cancel(task)
            for scope in list(worker.application_instances):
                worker.delete_application_instance(scope)
        assert sorted(found) == list(range(20))
        assert await unread(one, "jobs") == await unread(one, "left") == []


@pytest.mark.slow
async def test_plain_names_share_a_consumer_and_their_messages_and_memberships_expire():
    async with layers() as (node, layer, _):
        brief = Layer(node.address, expiry=0.01, group_expiry=0.01)
        await brief.send("jobs", message("old"))
        await brief.group_add("room", "jobs")
        end = time.monotonic() + 0.05
        await until(lambda: time.monotonic() > end)
        await layer.group_send("room", message("outside"))
        assert [await unread(layer, name) for name in ("jobs", "mail", "news")] == [[]] * 3
        assert len(layer._process.readers._idle) == 1


@pytest.mark.slow
async def test_flush_empties_all_processes_and_spares_other_prefixes():
    async with layers() as (node, one, other):
        apart = Layer(node.address, prefix="asgi2")
        channels = {layer: await joined(layer) for layer in (one, apart)}
        for number, layer in enumerate(channels):
            await layer.group_add("room", "jobs")
            await layer.group_send("room", message(number))
        await other.flush()
        await other.group_send("room", message("after"))
        assert await unread(one, channels[one]) == await unread(one, "jobs") == []
        assert await unread(apart, channels[apart]) == await unread(apart, "jobs") == [1]
        await apart.close()


@pytest.mark.slow
async def test_messages_keep_their_values_up_to_a_megabyte_of_json():
    async with layers() as (_, layer, _):
        sent = {"type": "é", "all": [b"\0", -(2**63), None, True, {"html": mark_safe("<b>")}]}
        sent["floats"] = [0.5] * (1 << 18)
        for channel in (await layer.new_channel(), "n" * 100):
            await layer.send(channel, sent)
            assert await layer.receive(channel) == sent


async def test_bad_names_and_messages_are_refused_before_anything_is_sent():
    async with layers() as (node, layer, _):
        index = node.raft.last_index
        for call in (
            layer.send("a b", {}),
            layer.send("n" * 101, {}),
            layer.receive("a/b"),
            layer.new_channel("a!"),
            layer.group_add("a!b", "jobs"),
            layer.group_discard("room", ""),
            layer.group_send("*", {}),
            layer.group_send("room", "text"),
            *(layer.send("jobs", {"bad": one}) for one in (date.min, 2**64, {(1,): 2}, "\ud800")),
        ):
            with pytest.raises(TypeError):
                await call
        with pytest.raises(MessageTooLarge):
            await layer.group_send("room", {"bytes": bytes(3 << 20)})
        assert node.raft.last_index == index


@pytest.mark.parametrize(
    ("config", "text"),
    [
        ({"hosts": [("cache", 6379)]}, "that of Redis"),
        ({"members": "redis://cache"}, "that of Redis"),
        ({"symmetric_encryption_keys": "a"}, "must be a list"),
        ({"symmetric_encryption_keys": [None]}, "none of them empty"),
        ({"serializer_format": "pickle"}, "override `serialize`"),
        ({"hosts": [{"host": "cache"}]}, "that of Redis"),
        ({"hosts": [{"sentinels": [], "master_name": "main"}]}, "sentinels of Redis"),
        ({"hosts": [{"host": "127.0.0.1", "port": 1, "ssl": True}]}, "the option tls"),
        ({"hosts": [None]}, "must list URLs"),
        ({"hosts": [""]}, "must list URLs"),
        ({"prefix": None}, "must be a text"),
        ({"prefix": "a" * 101}, "100 characters"),
        ({"capacity": 0}, "capacity is 0"),
        ({"channel_capacity": {"a": "x"}}, "capacity is 'x'"),
        ({"channel_capacity": [1]}, "must be a dict"),
        ({"expiry": None}, "expiry is None"),
        ({"group_expiry": math.inf}, "group_expiry is inf"),
        ({"timeout": 0}, "timeout is 0"),
    ],
)
def test_a_bad_setting_is_named(config, text):
    with pytest.raises(ImproperlyConfigured, match=f"CHANNEL_LAYERS: .*{text}"):
        Layer(**config)


@pytest.mark.slow
def test_blocking_code_uses_the_member_of_tests_with_a_new_event_loop_for_each_call():
    layer = Layer(prefix="blocking")
    for channel in (async_to_sync(layer.new_channel)(), "jobs"):
        async_to_sync(layer.group_add)("room", channel)
        for number in range(3):
            async_to_sync(layer.group_send)("room", message(number))
            assert async_to_sync(layer.receive)(channel) == message(number)
    async_to_sync(layer.flush)()


@pytest.mark.slow
async def test_a_consumer_loses_nothing_while_its_own_send_is_stalled(later, monkeypatch):
    async with layers(capacity=2) as (_, layer, other):
        witness = await joined(layer, "witnesses")
        channel, resume, members = await joined(layer), asyncio.Event(), layer._list_plain_channels

        async def stalled(group):
            later(1)
            await resume.wait()
            return await members(group)

        async def hear(*sent):
            for number in sent:
                await other.group_send("room", message(number))
            await other.group_send("witnesses", message(0))
            await layer.receive(witness)

        monkeypatch.setattr(layer, "_list_plain_channels", stalled)
        sending = asyncio.create_task(layer.group_send("room", message(4)))
        await other.new_channel()  # from here on, this task is another consumer
        await hear(0, 1, 2, 3)
        resume.set()
        await sending
        await hear(5)
        later(1)
        await hear(6, "beyond the capacity")
        assert await unread(layer, channel) == list(range(7))


FORKING = """
import asyncio, os, sys
from rafthttp.contrib.channels import Layer

layer = Layer(sys.argv[1])

async def join():
    await layer.group_add("room", channel := await layer.new_channel())
    return channel

async def use_a_queue():
    await layer.send("jobs", {})
    await layer.receive("jobs")

parent = asyncio.run(join())
asyncio.run(use_a_queue())
is_child = os.fork() == 0
if is_child:
    child = asyncio.run(join())
    asyncio.run(layer.group_discard("room", parent))
    asyncio.run(layer.group_send("room", {"to": "child"}))
    asyncio.run(use_a_queue())
    print(asyncio.run(layer.receive(child)), flush=True)
    asyncio.run(layer.send(parent, {"to": "parent"}))
    os._exit(0)
print(asyncio.run(layer.receive(parent)), os.wait()[1])
"""


@pytest.mark.wide
async def test_a_forked_child_has_its_own_channels_and_reaches_those_of_its_parent(tmp_path):
    async with TypedNodes(tmp_path, Empty, 1) as nodes:
        done = await asyncio.to_thread(
            Program.run,
            [sys.executable, "-c", FORKING, nodes.running[0].address],
            env={**os.environ, "RAFTHTTP_SECRET_FILE": nodes._settings[0]["RAFTHTTP_SECRET_FILE"]},
            capture_output=True,
            text=True,
            timeout=TIMEOUT_SECONDS,
        )
    assert done.stdout == "{'to': 'child'}\n{'to': 'parent'} 0\n", done.stderr


async def test_the_settings_of_the_manual_make_a_layer():
    page = await run_python(block("docs/redis/channels.md", "CHANNEL_LAYERS"), INSTALLED_APPS=[])
    layer = import_string(page.CHANNEL_LAYERS["default"]["BACKEND"])()
    channel = await joined(layer)
    await layer.group_send("room", message(1))
    assert await layer.receive(channel) == message(1)


async def test_a_cancelled_discard_takes_effect():
    async with layers() as (_, layer, _):
        channel = await joined(layer)
        leaving = asyncio.create_task(layer.group_discard("room", channel))
        await asyncio.sleep(0)
        await cancel(leaving)
        await until(lambda: not layer._process.inboxes._groups)


@pytest.mark.wide
async def test_two_thousand_sockets_join_at_once_without_an_entry():
    async with layers() as (node, layer, _):
        await layer.group_send("room", message("before"))
        index = node.raft.last_index
        channels = await asyncio.gather(*(joined(layer) for _ in range(2000)))
        assert node.raft.last_index == index
        await layer.group_send("room", message(1))
        assert [await layer.receive(channel) for channel in channels] == [message(1)] * 2000


@pytest.mark.slow
async def test_a_full_socket_drops_a_message_of_its_busiest_group():
    async with layers(capacity=3) as (_, layer, _):
        await layer.group_add("quiet", channel := await joined(layer, "busy"))
        for number, group in enumerate(["busy", "busy", "busy", "quiet", "busy"]):
            await layer.group_send(group, message(number))
        assert await unread(layer, channel) == [0, 1, 3]


@pytest.mark.slow
async def test_close_puts_back_what_a_reader_has_read_ahead(monkeypatch):
    monkeypatch.setattr(readers, "BATCH_MAX", 3)
    monkeypatch.setattr(readers, "_PROMPT_SECONDS", math.inf)
    monkeypatch.setattr(readers, "_KEEP_SECONDS", TIMEOUT_SECONDS)
    async with layers() as (_, layer, other):
        for number in range(7):
            await other.send("jobs", message(number))
        assert await numbers(layer, "jobs", 4) == [0, 1, 2, 3]
        assert len(layer._process.readers._idle[0].unread) == 2
        await layer.close()
        assert await unread(other, "jobs") == [4, 5, 6]


@pytest.mark.wide
async def test_a_reader_whose_calls_time_out_gets_its_messages_in_order(monkeypatch):
    monkeypatch.setattr(readers, "BATCH_MAX", 3)
    monkeypatch.setattr(readers, "_PROMPT_SECONDS", math.inf)
    monkeypatch.setattr(readers, "_KEEP_SECONDS", TIMEOUT_SECONDS)
    rng = random.Random(1)
    found = []
    async with layers(capacity=200, expiry=3600) as (_, layer, other):

        async def send():
            for number in range(200):
                await other.send("jobs", message(number))

        sending = asyncio.create_task(send())
        while len(found) < 200:
            with suppress(TimeoutError):
                async with asyncio.timeout(rng.choice([0.001, 0.002, 0.004, 0.008, 0.016, 1])):
                    found += await numbers(layer, "jobs", 1)
        await sending
    assert found == list(range(200))


READING_SOME = """
import asyncio, multiprocessing, sys
from asgiref.sync import async_to_sync
from rafthttp.contrib.channels import Layer, readers

readers._PROMPT_SECONDS = float("inf")
readers._KEEP_SECONDS = 0.3

async def read():
    layer = Layer(sys.argv[1])
    for _ in range(20):
        await layer.receive("jobs")

def read_and_leave_the_loop():
    asyncio.new_event_loop().run_until_complete(read())
"""


@pytest.mark.wide
@pytest.mark.parametrize(
    "call",
    [
        "asyncio.run(read())",
        "async_to_sync(read)()",
        "read_and_leave_the_loop()",
        "multiprocessing.get_context('fork').Process(target=read_and_leave_the_loop).start()",
    ],
)
async def test_a_process_that_exits_puts_back_what_it_has_read_ahead(call, tmp_path, monkeypatch):
    async with TypedNodes(tmp_path, Empty, 1) as nodes:
        monkeypatch.setenv("RAFTHTTP_SECRET_FILE", nodes._settings[0]["RAFTHTTP_SECRET_FILE"])
        layer = Layer(address := nodes.running[0].address, expiry=3600)
        for number in range(40):
            await layer.send("jobs", message(number))
        command = [sys.executable, "-c", READING_SOME + call, address]
        await asyncio.to_thread(Program.run, command, check=True, timeout=TIMEOUT_SECONDS)
        assert await unread(layer, "jobs") == list(range(20, 40))
        await layer.close()
