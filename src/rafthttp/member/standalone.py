"""How a member without an application finds its cluster, and stays out of an application's.

It could not apply an application's commands. As a voter it would stop, and cost that cluster a
vote. So it asks the listed servers what they run, before it requests anything else of them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

import msgspec

from rafthttp.http.layer import Layer
from rafthttp.member.assembly import MemberSetup
from rafthttp.member.copies.reports import STATE, StateReport
from rafthttp.member.membership.discovery import ANSWER_SECONDS
from rafthttp.member.membership.formation import Introduction
from rafthttp.member.membership.member import Membership
from rafthttp.member.settings import NodeSettings
from rafthttp.member.stores import Stores
from rafthttp.raft.config import Config
from rafthttp.raft.errors import DataDirectoryError, ForwardError
from rafthttp.raft.offline.recover import get_configuration
from rafthttp.raft.types import ServerAddress
from rafthttp.state.encoding.methods import MAGIC
from rafthttp.state.replica.stored_log import first_command

_BARE_DIGEST_OF_0_6: Final = bytes.fromhex("b2cbd3a48c171bf30eb21e511a9849b8")
"""A bare `Node()` of release 0.6 reports this program. Its introduction lacks `has_application`."""


class StandaloneSetup(MemberSetup):
    """Gives a node a `StandaloneMembership`."""

    async def membership(
        self, config: Config, address: ServerAddress, settings: NodeSettings, stores: Stores
    ) -> Membership:
        """Return what makes the node a member, or raise `DataDirectoryError` for an FSM's log.

        A member that runs alone begins at once, and then counts as the only one on its list. So it
        passes the readiness probe, and stores a new address.
        """
        command = await asyncio.to_thread(first_command, stores.log)
        if command and not command.startswith(MAGIC[:-1]):  # the last byte is the format
            raise DataDirectoryError(
                f"the {stores.location} has an application's state, which a member without that"
                " application cannot keep. Give this member another --data-dir"
            )
        members = settings.members or ()
        membership = await StandaloneMembership.open(config, address, members, stores)
        if not members:
            stored = await asyncio.to_thread(get_configuration, stores.log, stores.snapshots)
            if len(stored.configuration.servers) == 1:
                membership = await StandaloneMembership.open(config, address, (address,), stores)
        return membership


class StandaloneMembership(Membership):
    """Neither forms nor joins a cluster with a server that has an application's state.

    Attributes:
        refusal: why this member must end, or None.
    """

    refusal: str | None = None

    @property
    def has_first_answers(self) -> bool:
        """Whether this node has a cluster, or has asked each listed server at least once."""
        return self.has_state or self.error is not None or bool(self._asked)

    async def _find_cluster(self, introduction: Callable[[], Introduction]) -> None:
        try:
            await super()._find_cluster(introduction)
        except* _ApplicationFoundError as found:
            self.refusal = (
                f"{found.exceptions[0]}, so a member without an application cannot share its"
                " cluster. That cluster is unchanged. Run `rafthttp member MODULE:NODE` with the"
                " application's node, or correct --members"
            )
            self.error = self.refusal

    async def _ask_server(self, address: ServerAddress) -> Introduction | str:
        answer = await super()._ask_server(address)
        if isinstance(answer, str):
            return answer
        if answer.has_application:
            raise _ApplicationFoundError(f"{address} has an application's state")
        if answer.has_application is None:
            digest = await _request_digest(self._layer, address)
            if digest is None:
                return "it has not reported its program yet"
            if not digest.startswith(_BARE_DIGEST_OF_0_6):
                raise _ApplicationFoundError(
                    f"{address} has an application's state, or runs a release before 0.6"
                )
        return answer


class _ApplicationFoundError(Exception):
    """A listed server runs an application. This ends the search for the cluster."""


async def _request_digest(layer: Layer, address: ServerAddress) -> bytes | None:
    """Return the digest of a server's program: empty for an FSM, and None without an answer."""
    try:
        response = await layer.forward(address, STATE, b"0", ANSWER_SECONDS)
    except ForwardError:
        return None
    if response.status == 400:  # only a node with a `StateMachine` knows the operation
        return b""
    if response.status != 200:
        return None
    return msgspec.msgpack.decode(response.body, type=StateReport).digest
