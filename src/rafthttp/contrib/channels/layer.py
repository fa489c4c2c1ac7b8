"""`Layer`: the methods of Channels' layer specification.

Each process knows the groups of its own channels, and reads all broadcasts of the layer. So a
`group_send` is one entry for any number of sockets, joining is none, and a dead process leaves
nothing behind. A channel with a plain name is a queue, and its groups are keys of the cache.
"""

from __future__ import annotations

import asyncio
import math
import os
import re
import weakref
from collections.abc import Mapping, Sequence
from typing import Any, ClassVar, Final

import msgpack
import msgspec
from channels import exceptions  # type: ignore[import-untyped]
from channels.layers import BaseChannelLayer  # type: ignore[import-untyped]
from django.core.exceptions import ImproperlyConfigured

from rafthttp.client.client import AsyncClient
from rafthttp.client.features.queues import get_listener_loop
from rafthttp.contrib.channels.feed import Feed
from rafthttp.contrib.channels.inboxes import Broadcast, Inboxes, log, own_channel, warn_of_full
from rafthttp.contrib.channels.readers import Readers
from rafthttp.contrib.clients import cluster_for
from rafthttp.contrib.options import (
    is_redis_location,
    refuse_unknown_options,
)
from rafthttp.features.cache.requests import Requests
from rafthttp.features.cache.scans import Scanner, escaped
from rafthttp.features.queues import calls
from rafthttp.features.queues.ring import LAYER_PREFIX
from rafthttp.raft.errors import ConfigError, QueueFullError, RaftError
from rafthttp.raft.support.durations import Duration, seconds_of
from rafthttp.raft.support.generations import generation
from rafthttp.raft.support.green_threads import thread_lock

MESSAGE_BYTES_MAX: Final = 3 << 20
"""The specification demands 1 MB of JSON. A float can take 4 bytes there, and takes 9 here."""
_RECEIPT_SECONDS: Final = 1.0
"""How long a sender waits to hear its own broadcast."""
_OPTIONS: Final = ("members", "prefix", "expiry", "group_expiry", "capacity", "channel_capacity")


class _Process:
    """What a layer has in one process. A forked child begins without channels."""

    def __init__(self, inboxes: Inboxes, readers: Readers) -> None:
        self.inboxes, self.readers = inboxes, readers
        self.mutex = thread_lock()
        self.client: AsyncClient | None = None
        self.listener: Feed | None = None


class Layer(BaseChannelLayer):  # type: ignore[misc]  # Channels has no types
    """A channel layer with groups, kept by the members of a cluster.

        CHANNEL_LAYERS = {"default": {"BACKEND": "rafthttp.contrib.channels.Layer"}}

    The arguments are the keys of `CONFIG`. Threads, event loops and forked processes may share a
    layer. A method that needs the cluster can raise `RaftError`, but `receive` waits through any
    outage. Dropped messages cause warnings, up to ten a minute of each kind.

    Args:
        members: their addresses. By default, they are found as for the cache.
        prefix: keeps layers on one cluster apart.
        expiry: how long a message may stay unread after it was sent.
        group_expiry: how long a channel stays in a group after its latest `group_add`.
        capacity: how many unread messages a channel may have.
        channel_capacity: other capacities, by glob or compiled regular expression.
        options: These are the options of the connection, which all adapters share.

    Raises:
        ImproperlyConfigured: an argument is unknown or not valid.
    """

    extensions: ClassVar = ["groups", "flush"]
    ChannelFull = exceptions.ChannelFull
    MessageTooLarge = exceptions.MessageTooLarge
    MAX_NAME_LENGTH = 101  # names must be shorter, and the specification demands 100
    invalid_name_error = BaseChannelLayer.invalid_name_error.replace("< 100", "<= 100")

    def __init__(
        self,
        members: str | Sequence[str] | None = None,
        *,
        prefix: str = "asgi",
        expiry: Duration = 60,
        group_expiry: Duration = 86400,
        capacity: int = 100,
        channel_capacity: Mapping[str | re.Pattern[str], int] | None = None,
        **options: Any,
    ) -> None:
        try:
            _check_settings(members, prefix, capacity, channel_capacity or {}, options)
            super().__init__(_lifetime(expiry, "expiry"), capacity)
            self.channel_capacity = self.compile_capacities(channel_capacity or {})
            self.group_expiry = _lifetime(group_expiry, "group_expiry")
            self._cluster = cluster_for(members, **options)
        except (ConfigError, TypeError) as error:
            raise ImproperlyConfigured(f"CHANNEL_LAYERS: {error}") from error
        self.prefix, self._topic = prefix, LAYER_PREFIX + prefix
        self._memberships = self._cluster.on_loop.namespace(self._topic)
        self._processes: dict[int, _Process] = {}
        """By generation."""

    @property
    def _process(self) -> _Process:
        if (found := self._processes.get(generation())) is None:
            # The listener must not keep this layer alive, as `self.get_capacity` would.
            limits = BaseChannelLayer(self.expiry, self.capacity, self.channel_capacity)
            inboxes = Inboxes(self.expiry, self.group_expiry, limits.get_capacity)
            made = _Process(inboxes, Readers(self.expiry))
            found = self._processes.setdefault(generation(), made)
        return found

    async def new_channel(self, prefix: str = "specific") -> str:
        """Return a channel that only this process can read. Only the first needs the cluster."""
        process, client = self._process, self._cluster.async_client
        self.require_valid_channel_name(channel := process.inboxes.new_name(prefix))
        with process.mutex:
            if process.listener is None or process.client is not client:
                if process.listener is not None:
                    process.listener.close()
                process.listener = Feed(
                    get_listener_loop(client, blocks=False), self._topic, process.inboxes
                )
                process.client = client
                weakref.finalize(self, process.listener.close).atexit = False
            listener = process.listener
        await listener.await_start()
        own_channel.set(channel)
        return channel

    async def send(self, channel: str, message: dict[str, Any]) -> None:
        """Send a message to a channel.

        Raises:
            ChannelFull: it has a plain name or belongs to this process, and is full. A full
                channel of another process drops the message, and logs that there.
            MessageTooLarge: the message takes more than 3 MiB.
            TypeError: the name or the message is not valid.
        """
        self.require_valid_channel_name(channel)
        with self._process.inboxes.sending():
            if "!" not in channel:
                await self._put(channel, _encode(message))
            elif self._process.inboxes.is_full(channel):
                raise self.ChannelFull(channel)
            else:
                await self._publish(Broadcast("send", channel=channel, body=_encode_dict(message)))

    async def receive(self, channel: str) -> dict[str, Any]:
        """Wait for the next message of a channel."""
        self.require_valid_channel_name(channel)
        process = self._process
        if "!" not in channel:
            client = self._cluster.async_client
            return _decode(await process.readers.receive(client, f"{self._topic}/{channel}"))
        if not process.inboxes.has(channel):  # channels_redis raises this class, too
            raise AssertionError(f"{channel!r} is not from `new_channel` of this layer and process")
        return _decode(await process.inboxes.receive(channel))

    async def group_add(self, group: str, channel: str) -> None:
        """Add a channel to a group. For a channel of this process, nothing is written."""
        if not await self._change_in_process(Broadcast("group_add", group, channel)):
            await self._memberships.set(f"{group}/{channel}", b"", self.group_expiry)

    async def group_discard(self, group: str, channel: str) -> None:
        """Remove a channel from a group, if it is in it."""
        if not await self._change_in_process(Broadcast("group_discard", group, channel)):
            await self._memberships.delete(f"{group}/{channel}")

    async def group_send(self, group: str, message: dict[str, Any]) -> None:
        """Send a message to all channels of a group. A full one drops it."""
        self.require_valid_group_name(group)
        with self._process.inboxes.sending():
            body, plain = _encode_dict(message), await self._plain_members(group)
            await self._publish(Broadcast("group_send", group, body=body))
            await asyncio.gather(*(self._put_or_drop(channel, body) for channel in plain))

    async def flush(self) -> None:
        """Remove all messages and groups with this prefix, in all processes."""
        await self.close()
        await self._memberships.clear()
        after, prefix = "", f"{self._topic}/"
        while queues := await self._cluster.ask_on_loop(
            calls.read_stats(prefix=prefix, after=after)
        ):
            for queue in queues:
                await self._cluster.ask_on_loop(calls.purge(after := queue.name))
        await self._publish(Broadcast("flush"))

    async def close(self) -> None:
        """End the idle consumers of plain channels. The layer can still be used."""
        await self._process.readers.close()

    async def _change_in_process(self, change: Broadcast) -> bool:
        """Let the process of a channel change its group. Return False for a plain name."""
        self.require_valid_group_name(change.group)
        self.require_valid_channel_name(change.channel)
        process = self._process
        if process.listener is not None and process.inboxes.has(change.channel):
            await process.listener.change_group(change)
        elif "!" in change.channel:
            await self._publish(change)
        return "!" in change.channel

    async def _publish(self, broadcast: Broadcast) -> None:
        """Publish, and wait until this process has heard it, if it listens.

        Otherwise a `send` that follows would not know that the message has filled a channel.
        """
        process = self._process
        broadcast.sender = own_channel.get()
        broadcast.receipt = receipt = os.urandom(8)
        heard = process.inboxes.expect_receipt(receipt)
        try:
            call = calls.publish(self._topic, msgspec.msgpack.encode(broadcast))
            await self._cluster.ask_on_loop(call)
            if process.listener is not None and not heard.done():
                await asyncio.wait([heard], timeout=_RECEIPT_SECONDS)
        finally:
            del process.inboxes.receipts[receipt]

    async def _put(self, channel: str, body: bytes) -> None:
        queue, capacity = f"{self._topic}/{channel}", self.get_capacity(channel)
        try:
            await self._cluster.ask_on_loop(
                calls.put(queue, body, expires=self.expiry, length_max=capacity)
            )
        except QueueFullError as error:
            raise self.ChannelFull(channel) from error

    async def _put_or_drop(self, channel: str, body: bytes) -> None:
        """Raise no error of the cluster, because the other channels have the message already."""
        try:
            await self._put(channel, body)
        except self.ChannelFull:
            warn_of_full(channel)
        except RaftError as error:
            log.warning("The channel %r may miss a message of its group: %s", channel, error)

    async def _plain_members(self, group: str) -> set[str]:
        scanner, keys = Scanner(Requests.of(self._topic, None), f"{escaped(group)}/*"), []
        while not scanner.is_done:
            keys += scanner.take(await self._memberships.internals.run(scanner.request()))
        return {key.partition("/")[2] for key in keys}


def _check_settings(
    members: object, prefix: object, capacity: object, others: object, options: Mapping[str, Any]
) -> None:
    if "hosts" in options or is_redis_location(members):
        raise ConfigError("CONFIG still names the hosts of Redis. Remove them, or list `members`")
    refuse_unknown_options(options, _OPTIONS)
    if not (isinstance(prefix, str) and re.fullmatch(r"[^/]{1,100}", prefix)):
        raise ConfigError(f"prefix is {prefix!r}; it must have 1 to 100 characters, and no slash")
    if not isinstance(others, Mapping):
        raise ConfigError(f"channel_capacity is {others!r}; it must be a dict")
    for value in (capacity, *others.values()):
        if type(value) is not int or value < 1:
            raise ConfigError(f"a capacity is {value!r}; it must be a whole number from 1")


def _lifetime(value: Duration, name: str) -> float:
    if not 0 < (seconds := seconds_of(value, name)) < math.inf:
        raise ConfigError(f"{name} is {value!r}; it must be above 0, and finite")
    return seconds


def _encode_dict(message: object) -> bytes:
    """Encode a message for consumers, each of which would end at anything but a `dict`."""
    if not isinstance(message, dict):
        raise TypeError(f"a message must be a dict, not {type(message).__name__}")
    return _encode(message)


def _encode(message: object) -> bytes:
    try:
        body: bytes = msgpack.packb(message)
        if len(body) > MESSAGE_BYTES_MAX:
            raise exceptions.MessageTooLarge(f"{len(body)} bytes; the limit is {MESSAGE_BYTES_MAX}")
        _decode(body)  # a tuple as a key would fail only in the receivers
    except (TypeError, ValueError, OverflowError) as error:
        raise TypeError(f"the message cannot be sent as MessagePack: {error}") from error
    return body


def _decode(body: bytes) -> dict[str, Any]:
    message: dict[str, Any] = msgpack.unpackb(body, strict_map_key=False)
    return message
