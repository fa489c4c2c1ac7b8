"""`NearbyMember`: how a client without a node reaches a listed member that runs on its host.

The member must run as the same user, and accept the client's key when it is found. The local socket
skips TLS and `authorize=`. While there is no such member, the client uses HTTP.
"""

from __future__ import annotations

import asyncio
import os
import socket
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from rafthttp.client.connection import Frame
from rafthttp.client.local_addresses import LocalAddresses
from rafthttp.client.local_socket import LocalSocket
from rafthttp.client.order import NoMemberError
from rafthttp.client.pool import Pool
from rafthttp.client.remote import Access
from rafthttp.host.greeting import connect_feature
from rafthttp.host.place.place import Place
from rafthttp.host.place.signposts import (
    Signpost,
    connect_to_signpost,
    make_socket_name,
    sign_run_id,
)
from rafthttp.host.protocol.client_frames import ClientHello
from rafthttp.http.validation import split_address
from rafthttp.raft.errors import ForwardError, Outcome
from rafthttp.raft.support.frames import receive_frame
from rafthttp.raft.types import ServerAddress

_ABSENT_SECONDS: Final = 1.0
"""After a search has found no member, calls use HTTP for this long before the next search."""

_NOT_FOUND: Final = "no local socket of a listed member was found"


class NearbyMember:
    """Finds the member anew after each of its restarts. Only `Local` may be used on any thread.

    Args:
        addresses: The client's settings list these members.
        path: This is the path of their endpoint.
        name: This is the client's name.
        pool: It keeps the connections to the local socket.
        access: It has the client's key, and must be open.

    Attributes:
        address: The member that was found last has this address, even if it has stopped since.
    """

    def __init__(
        self, addresses: Sequence[ServerAddress], path: str, name: str, pool: Pool, access: Access
    ) -> None:
        self.address: ServerAddress | None = None
        self._addresses = addresses
        self._path = path
        self._name = name
        self._access = access
        self._local_addresses = LocalAddresses()
        self._socket = LocalSocket(self._make_hello, pool, self._connect, lambda _: None)
        self._searching = asyncio.Lock()
        self._signpost: Signpost | None = None
        self._address: ServerAddress | None = None
        """The member with this address has sent the signpost, or is being asked for it."""
        self._absent_until = 0.0

    @property
    def is_absent(self) -> bool:
        """Whether an attempt has just found no member on this host."""
        return time.monotonic() < self._absent_until

    def admits(self, address: ServerAddress) -> bool:
        """Return whether to ask an address by HTTP. A call waits for a silent member only once."""
        return address != self._address

    async def attempt(self, body: bytes, seconds: float) -> Frame:
        """Implement `Route` with the local socket."""
        deadline = time.monotonic() + seconds
        if self._signpost is None:
            await self._find_member(seconds)
        signpost = self._signpost
        try:
            return await self._socket.attempt(body, deadline - time.monotonic())
        except NoMemberError:
            if self._signpost is signpost:
                self._note_absence()
            raise

    def connect_feature(self, name: str) -> socket.socket:
        """Connect to a feature of the member that the last call has found, or raise `OSError`."""
        return connect_feature(self._get_place, self._make_hello(), name)

    def close(self) -> None:
        """Stop watching the member."""
        self._socket.close()

    async def _find_member(self, seconds: float) -> None:
        """Get a signpost, or raise a definite `ForwardError`."""
        try:
            async with asyncio.timeout(seconds), self._searching:
                if self._signpost is None and not self.is_absent:
                    await self._search_addresses()
        except TimeoutError as error:
            text = f"no answer within {seconds:.3g} s"
            raise ForwardError(text, outcome=Outcome.DEFINITE) from error
        if self._signpost is None:
            raise NoMemberError(_NOT_FOUND, outcome=Outcome.DEFINITE)

    async def _search_addresses(self) -> None:
        for address in self._addresses:
            with suppress(OSError):  # that member is ending
                signpost = await self._read_signpost(address)
                if signpost is not None and self._fits_key(signpost):
                    self._signpost = signpost
                    self.address = address
                    return
        self._note_absence()

    async def _read_signpost(self, address: ServerAddress) -> Signpost | None:
        _, port = split_address(address)
        for host in self._local_addresses.list_hosts(address):
            if (sock := connect_to_signpost(make_socket_name(host, port, self._path))) is not None:
                self._address = address
                with sock:
                    return await receive_frame(sock, Signpost)
        return None

    def _fits_key(self, signpost: Signpost) -> bool:
        keys = self._access.key_file.keys(self._access.lines)
        return any(sign_run_id(key, signpost.run_id) in signpost.signatures for key in keys)

    def _note_absence(self) -> None:
        self._signpost = None
        self._address = None
        self._absent_until = time.monotonic() + _ABSENT_SECONDS

    def _get_signpost(self) -> Signpost:
        if self._signpost is None:
            raise FileNotFoundError(_NOT_FOUND)
        return self._signpost

    def _get_place(self) -> Place:
        return Place(Path(os.fsdecode(self._get_signpost().directory)))

    def _make_hello(self) -> ClientHello:
        signpost = self._get_signpost()
        return ClientHello(self._name, signpost.server_id, run_id=signpost.run_id)

    def _connect(self) -> socket.socket:
        try:
            return self._get_place().connect(0)
        except OSError as error:
            text = f"the local socket cannot be used ({error})"
            raise NoMemberError(text, outcome=Outcome.DEFINITE) from None
