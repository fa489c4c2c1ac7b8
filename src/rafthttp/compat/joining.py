"""Begin or join a cluster as the first release did: by `bootstrap`, `join` and a token.

Such members sign nothing. `authorize` is their only gate, and by default admits the own host.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from urllib.parse import urlsplit

from rafthttp import Config, ConfigError, ServerAddress, ServerID
from rafthttp.http import bearer_token, token_headers
from rafthttp.http.passwords import quoted
from rafthttp.http.security.identity import Identity
from rafthttp.http.validation import parse_address
from rafthttp.member.assembly import MemberSetup
from rafthttp.member.connections import Connections
from rafthttp.member.membership.formation import Introduction
from rafthttp.member.membership.member import Membership
from rafthttp.member.settings import NodeSettings
from rafthttp.member.stores import Stores
from rafthttp.raft.offline.bootstrap import has_existing_state
from rafthttp.support.supervisor import BackgroundTasks

_log = logging.getLogger("rafthttp.node")


class FirstReleaseSetup(MemberSetup):
    """Admits members without a list and a secret.

    Args:
        bootstrap: begin a cluster alone, unless there is data.
        targets: the members to ask to be added, at every start.
        token: what members show to each other, unless `authorize` and `headers` are given.

    Raises:
        ConfigError: the token cannot stand in a header.
    """

    is_first_release = True

    def __init__(
        self, *, bootstrap: bool, targets: Sequence[ServerAddress], token: str | None
    ) -> None:
        self._bootstrap = bootstrap
        self._targets = targets
        self._authorize = None if token is None else bearer_token(token)
        self._headers = None if token is None else token_headers(token)

    def complete(self, settings: NodeSettings, *, keeps_data: bool, is_typed: bool) -> NodeSettings:
        """Return the arguments alone: the first release's `Node` read no variables."""
        del keeps_data, is_typed
        return settings

    def connections(self, given: Connections) -> Connections:
        """Add what the token implies."""
        return replace(
            given,
            authorize=given.authorize or self._authorize,
            headers=given.headers or self._headers,
        )

    async def membership(
        self, config: Config, address: ServerAddress, settings: NodeSettings, stores: Stores
    ) -> Membership:
        """Return the membership, after it has written the first state of a new cluster."""
        del settings
        begins = self._bootstrap and not has_existing_state(stores.log, stores.snapshots)
        if begins:
            _log.warning(
                "%s begins a new cluster, as it has `bootstrap` and no data in %s. If it ever loses"
                " its disk, it will begin a second cluster beside the first. Start it without"
                " `bootstrap` from now on, or give all members the same list of members instead",
                config.local_id,
                stores.location,
            )
        membership = await _FirstReleaseMembership.open(
            config, address, () if begins else (address,), stores
        )
        assert isinstance(membership, _FirstReleaseMembership), "`open` returns its own class"
        membership.ask(self._targets)
        return membership

    async def identity(
        self, server_id: ServerID, settings: NodeSettings, tasks: BackgroundTasks
    ) -> Identity | None:
        """Return None, unless the node was given a secret file as well."""
        if settings.secret_file is None:
            return None
        return await super().identity(server_id, settings, tasks)


class _FirstReleaseMembership(Membership):
    """A member that knows no list: it asks whom it was told to, and adds whoever is admitted."""

    def ask(self, targets: Sequence[ServerAddress]) -> None:
        """Set whom to ask. With neither state nor targets, it waits until a leader adds it."""
        self._members = (self._address,)
        self.notes.pending = list(targets) or self.notes.pending
        self.has_state = self.has_state or not self.notes.pending

    @property
    def join_refusal(self) -> str:
        return ""

    @property
    def _has_left_text(self) -> str:
        return f"{self._id} is in no cluster: start it with `join`, or let the leader add it"

    async def _find_cluster(self, introduction: Callable[[], Introduction]) -> None:
        del introduction
        if self.check_server is not None and self._layer.identity is not None:
            for address in self.notes.pending:
                await self._ask_server(address)  # it raises if that server fails the check
        await self._join(self.notes.pending)


def join_target(url: str, scheme: str) -> ServerAddress:
    """Return the `HOST:PORT` of a member's URL or address.

    Raises:
        ConfigError: it is neither; or it is https, and the token would be sent without TLS.
    """
    target = None
    with suppress(ValueError, KeyError):  # their texts may have a part of a password
        parts = urlsplit(url if "://" in url else f"{scheme}://{url}")
        default_port = {"http": 80, "https": 443}[parts.scheme] if "://" in url else 0
        host, port = parts.hostname or "", parts.port or default_port
        target = parse_address(f"[{host}]:{port}" if ":" in host else f"{host}:{port}")
    if target is None:
        raise ConfigError(f"join URL {quoted(url)} is not http[s]://HOST:PORT or HOST:PORT")
    if (parts.scheme, scheme) == ("https", "http"):
        raise ConfigError(f"join URL {quoted(url)} is https, but this node is to speak http")
    return target
