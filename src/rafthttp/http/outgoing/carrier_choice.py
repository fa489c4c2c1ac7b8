"""`CarrierChoice`: the rule by which members and clients fall back on WebSocket.

They try the raw upgrade first. A web server that keeps its socket refuses it with 426. A proxy that
upgrades only to WebSocket has no usual answer: it may remove the header, so that the member answers
400, or refuse the request itself, as with 403. So nearly every refusal is worth a second attempt.
"""

import logging
import time
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from typing import Final

from rafthttp.raft.errors import HandshakeError, TransportError

_log: Final = logging.getLogger("rafthttp.http")

ADDRESSES_MAX: Final = 1024
"""Addresses that `CarrierMemory` keeps: far more than a cluster has members."""

REMEMBERED_SECONDS: Final = 10.0
"""Then a dial tries the raw upgrade again: the member may have been updated meanwhile."""

_FOR_ANY_CARRIER: Final = (None, 401, 409, 503)
"""No response, wrong credentials, another cluster, and a member that is busy or stops."""


class CarrierChoice:
    """Opens the streams of one member or client, over the carrier that works at each address.

    Attributes:
        over_websocket: The addresses at which it begins with WebSocket.
    """

    def __init__(self) -> None:
        self.over_websocket = CarrierMemory()

    async def open[S](
        self, address: str, raw: Callable[[], Awaitable[S]], websocket: Callable[[], Awaitable[S]]
    ) -> S:
        """Return the stream that one of the two functions opens. Their other errors pass.

        Raises:
            HandshakeError: There is no stream. If both carriers were refused, it has the status of
                the second refusal, and the texts of both.
        """
        memory = self.over_websocket
        if address in memory:
            try:
                stream = await websocket()
            except HandshakeError:
                memory.forget(address)
            except TransportError:
                memory.forget(address)  # another web server may start at this address
                raise
            else:
                memory.remember(address)
                return stream
        try:
            return await raw()
        except HandshakeError as refusal:
            if refusal.status in _FOR_ANY_CARRIER:
                raise
            why_not_raw = str(refusal)
        try:
            stream = await websocket()
        except HandshakeError as refusal:
            if str(refusal) == why_not_raw:
                raise
            raise HandshakeError(
                f"{why_not_raw}; and over WebSocket: {refusal}",
                status=refusal.status,
                upgrade=refusal.upgrade,
            ) from refusal
        if not memory.was_remembered(address):
            _log.info(
                "streams to %s use WebSocket. The raw upgrade failed: %s", address, why_not_raw
            )
        memory.remember(address)
        return stream


class CarrierMemory:
    """The addresses that lately refused the raw upgrade and were then reached over WebSocket."""

    def __init__(self, addresses_max: int = ADDRESSES_MAX) -> None:
        self._addresses: OrderedDict[str, float] = OrderedDict()
        """With the time until which each is remembered."""
        self._addresses_max = addresses_max

    def __contains__(self, address: str) -> bool:
        return address in self._addresses and time.monotonic() < self._addresses[address]

    def __len__(self) -> int:
        return len(self._addresses)

    def was_remembered(self, address: str) -> bool:
        """Return whether WebSocket has worked, however long ago, and has not failed since."""
        return address in self._addresses

    def remember(self, address: str) -> None:
        """Note that WebSocket worked. The address that was not used for longest is dropped."""
        if address not in self:
            self._addresses[address] = time.monotonic() + REMEMBERED_SECONDS
        self._addresses.move_to_end(address)
        if len(self._addresses) > self._addresses_max:
            self._addresses.popitem(last=False)

    def forget(self, address: str) -> None:
        """Try the raw upgrade first again: WebSocket failed at this address."""
        self._addresses.pop(address, None)
