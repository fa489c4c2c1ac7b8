"""Transports and stream layers of the first release, which were given addresses and no ids."""

from __future__ import annotations

import inspect
from typing import Any, Protocol

from rafthttp import Leader, Server, ServerAddress, ServerID, raft


class Transport(raft.Transport, Protocol):
    """A `Transport` whose `identify` and `probe` take an address."""

    async def identify(self, address: Any, timeout: float) -> Any:
        """Return the header of the server at this address."""
        ...

    async def probe(self, address: Any, timeout: float) -> bool:
        """Return whether a new stream to this address can be opened."""
        ...


class NetworkTransport(raft.NetworkTransport):
    """Also takes addresses in place of servers, and a stream layer of the first release."""

    def __init__(
        self,
        layer: Any,
        max_pool: int = 3,
        timeout: float = 10.0,
        limits: raft.WireLimits | None = None,
        address_provider: raft.ServerAddressProvider | None = None,
    ) -> None:
        is_old = len(inspect.signature(layer.dial).parameters) == 2
        layer = _OldLayer(layer) if is_old else layer
        super().__init__(layer, max_pool, timeout, limits or raft.WireLimits(), address_provider)

    async def identify(self, address: ServerAddress | Server, timeout: float) -> Any:
        """Return the header of the server at this address."""
        return await super().identify(_server(address), timeout)

    async def probe(self, address: ServerAddress | Server | Leader, timeout: float) -> bool:
        """Return whether a new stream to this address can be opened."""
        return await super().probe(_server(address), timeout)


class InmemTransport(raft.InmemTransport, NetworkTransport):
    """Also takes addresses in place of servers."""


def _server(target: Any) -> Any:
    return Server(ServerID(""), ServerAddress(target)) if isinstance(target, str) else target


def with_todays_calls(transport: Any) -> Any:
    """Return a transport that today's server can call, given one of the user's own or of ours."""
    return transport if isinstance(transport, raft.NetworkTransport) else _OldTransport(transport)


class _Wrapper:
    def __init__(self, inner: Any) -> None:
        self._inner = inner

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)


class _OldTransport(_Wrapper):
    async def identify(self, target: Server, timeout: float) -> Any:
        return await self._inner.identify(target.address, timeout)

    async def probe(self, target: Server | Leader, timeout: float) -> Any:
        return await self._inner.probe(target.address, timeout)


class _OldLayer(_Wrapper):
    async def accept(self) -> Any:
        return _stream(await self._inner.accept())

    async def dial(self, address: ServerAddress, timeout: float, peer_id: object = None) -> Any:
        del peer_id
        return _stream(await self._inner.dial(address, timeout))


def _stream(stream: Any) -> Any:
    return stream if hasattr(stream, "sent_bytes") else _OldStream(stream)


class _OldStream(_Wrapper):
    """It proves no id, and cannot tell how much has left: only answers count as progress."""

    peer_id = None
    sent_bytes = 0
