"""Autopilot: the changes of membership that a leader makes by itself (hashicorp/raft-autopilot).

It gives joining servers their vote once they have been healthy for a while. It removes dead servers
if that setting is on. And it reports the health of all members. It only uses the public methods of
`Raft`, so an operator could make every one of its changes by hand.

A joining server has the suffrage *staging* in the log, so the next leader goes on with it. Nothing
else passes from one leader to the next: each begins to count health and silence again.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, fields
from typing import Final, NamedTuple, SupportsFloat, cast

from rafthttp.http.outgoing.dial import is_certificate_outdated
from rafthttp.member.membership.health import (
    ClusterHealth,
    HealthCounter,
    MemberContact,
    ServerHealth,
)
from rafthttp.raft.errors import (
    ConfigError,
    ConfigurationChangeError,
    NotLeaderError,
    Outcome,
    RaftHttpError,
    RemoteError,
    TimedOutError,
    TransportError,
    UnknownLeaderError,
)
from rafthttp.raft.raft import Raft
from rafthttp.raft.status import PeerProgress
from rafthttp.raft.support.durations import (
    Duration,
    Seconds,
    SecondsOrNone,
    convert_fields,
    seconds_of,
)
from rafthttp.raft.support.log_limit import REMINDER_SECONDS, LogLimit
from rafthttp.raft.types import (
    Configuration,
    Index,
    Server,
    ServerID,
    State,
    Suffrage,
    Term,
)
from rafthttp.support.supervisor import BackgroundTasks

_log = logging.getLogger("rafthttp.node.autopilot")

_BOUNDS: Final[dict[str, tuple[float, float]]] = {
    "server_stabilization_time": (0, 86400),
    "last_contact_threshold": (0.005, 3600),
    "max_trailing_logs": (1, 1 << 40),
    "dead_server_last_contact_threshold": (0.1, 365 * 86400),
    "min_quorum": (3, 1000),
    "update_interval": (0.01, 60),
}

_CHANGE_SECONDS: Final = 10.0
"""A change is given up after this time, so that it cannot keep autopilot from making others."""

_DIAL_SECONDS: Final = 3.0
"""The last attempt to reach a dead server has time for two retransmissions of a SYN."""

_OVERDUE_SECONDS: Final = 2.0
"""A healthy member has every entry that was committed this long ago. One whose disk hangs still
replies to heartbeats, but is of no use for a quorum."""

_VOTERS_LEFT_MIN: Final = 3
"""With three healthy voters, a cluster survives the loss of one."""


@dataclass(frozen=True, slots=True)
class AutopilotConfig:
    """Settings of autopilot, with HashiCorp's names.

    Only the leader's settings apply, so give all nodes the same. Give a duration as a number of
    seconds or a `timedelta`. Its attribute has the seconds.

    Attributes:
        server_stabilization_time: seconds for which a joining server must be healthy before it gets
            its vote. With 0 it gets it as soon as it has caught up. HashiCorp's default is 10.
        last_contact_threshold: seconds without an answer after which a server is not healthy. The
            default None means twice the heartbeat timeout, which is at least ten heartbeats.
        max_trailing_logs: how many entries a healthy server may be behind. This must be more than a
            busy cluster has under way, or health would change with the load.
        cleanup_dead_servers: whether to remove dead servers. A server that was removed while it was
            away must join again.
        dead_server_last_contact_threshold: seconds of silence after which a server is dead. Time
            during which the leader has no quorum does not count.
        min_quorum: no voter is removed if fewer than this many would be left.
        update_interval: seconds between two checks.
    """

    server_stabilization_time: Seconds = Seconds(0.0)
    last_contact_threshold: SecondsOrNone = cast("SecondsOrNone", None)
    max_trailing_logs: int = 10_000
    cleanup_dead_servers: bool = False
    dead_server_last_contact_threshold: Seconds = Seconds(86400.0)
    min_quorum: int = 3
    update_interval: Seconds = Seconds(1.0)

    def __post_init__(self) -> None:
        convert_fields(self)

    def contact_threshold(self, heartbeat_timeout: Duration) -> float:
        """Return `last_contact_threshold`, or its default for a heartbeat timeout in seconds."""
        return self.last_contact_threshold or 2 * seconds_of(heartbeat_timeout, "heartbeat_timeout")

    def validate(self, heartbeat_timeout: Duration) -> None:
        """Check every field, for servers with a given heartbeat timeout in seconds.

        Raises:
            ConfigError: a field is out of bounds; the message names both.
        """
        for field in fields(self):
            value = getattr(self, field.name)
            if field.name not in _BOUNDS or value is None:
                continue
            minimum, maximum = _BOUNDS[field.name]
            if not isinstance(value, SupportsFloat) or not minimum <= float(value) <= maximum:
                raise ConfigError(
                    f"{field.name} is {value!r}; it must be from {minimum:g} to {maximum:g}"
                )
        threshold = self.contact_threshold(heartbeat_timeout)
        if self.dead_server_last_contact_threshold <= threshold:
            raise ConfigError(
                "dead_server_last_contact_threshold is"
                f" {self.dead_server_last_contact_threshold}; it must be above"
                f" last_contact_threshold ({threshold:g})"
            )


class Promote(NamedTuple):
    """The decision to give a server its vote."""

    server: ServerHealth


class Remove(NamedTuple):
    """The decision to remove a dead server."""

    server: ServerHealth


def decide(config: AutopilotConfig, servers: Sequence[ServerHealth]) -> Sequence[Promote | Remove]:
    """Return the changes to make, the most useful first.

    The caller makes the first one that is possible, and then decides again. Promotions come first,
    because a removal may depend on the additional voter.
    """
    joining = [server for server in servers if server.suffrage is Suffrage.STAGING]
    decisions: list[Promote | Remove] = [
        Promote(server) for server in joining if is_stable(config, server)
    ]
    if not config.cleanup_dead_servers:
        return decisions
    dead_after_seconds = config.dead_server_last_contact_threshold
    dead = [
        server
        for server in servers
        if not server.healthy and server.silent_for >= dead_after_seconds
    ]
    # Servers without a vote come first: the quorum does not need them.
    dead.sort(key=lambda server: (server.suffrage is Suffrage.VOTER, -server.silent_for))
    can_lose_voter = _can_lose_voter(config, servers)
    decisions += [
        Remove(server) for server in dead if server.suffrage is not Suffrage.VOTER or can_lose_voter
    ]
    return decisions


def is_stable(config: AutopilotConfig, server: ServerHealth) -> bool:
    """Return whether a server has been healthy for the stabilization time."""
    return server.stable_for is not None and server.stable_for >= config.server_stabilization_time


def _can_lose_voter(config: AutopilotConfig, servers: Sequence[ServerHealth]) -> bool:
    """Return whether the cluster can do without one dead voter.

    At least `min_quorum` voters must be left, most of them healthy, and the healthy ones alone must
    survive the loss of one more. So a dead server of three is kept: if it comes back, three servers
    are better than two.
    """
    voters = [server for server in servers if server.suffrage is Suffrage.VOTER]
    healthy_count = sum(server.healthy for server in voters)
    remaining = len(voters) - 1
    return remaining >= config.min_quorum and healthy_count >= max(
        _VOTERS_LEFT_MIN, remaining // 2 + 1
    )


class Autopilot:
    """Manages the members while this server leads.

    The server's `heartbeat_timeout`, in seconds, sets the default of `last_contact_threshold`.

    Raises:
        ConfigError: a setting is out of bounds.
    """

    def __init__(self, raft: Raft, config: AutopilotConfig, heartbeat_timeout: float) -> None:
        config.validate(heartbeat_timeout)
        self._raft = raft
        self._config = config
        self._contact_threshold = config.contact_threshold(heartbeat_timeout)
        self._counter = self._new_counter()
        self._term: Term = 0
        self._commits: deque[tuple[float, Index]] = deque()
        """The time and the commit index of recent checks."""
        self._healthy_index: Index = 0
        """A healthy member has the log up to this index."""
        self._promotion_indexes: dict[ServerID, Index] = {}
        """A joining server gets its vote once it has the log up to its index."""
        self._answering: set[ServerID] = set()
        """Silent servers that answered when they were dialled. Each is logged once."""
        self._refusal_log_limit = LogLimit(REMINDER_SECONDS)

    def start(self, tasks: BackgroundTasks) -> None:
        """Manage the members until `tasks` is closed or the server is shut down.

        Health is counted in a task of its own, because a change may have to wait.
        """
        count = self._count_health
        change = self._make_change
        tasks.keep("checks the members' health", lambda: self._repeat(count), is_needed=False)
        tasks.keep("promotes and removes members", lambda: self._repeat(change), is_needed=False)

    def health(self) -> ClusterHealth | None:
        """Return the health of the cluster, or None if this server does not lead."""
        if self._raft.state is not State.LEADER:
            return None
        servers = self._list_health()
        voters = [server for server in servers if server.suffrage is Suffrage.VOTER]
        healthy_count = sum(server.healthy for server in voters)
        tolerance = max(0, healthy_count - (len(voters) // 2 + 1))
        return ClusterHealth(all(server.healthy for server in servers), tolerance, servers)

    async def wait_stable(self, server_id: ServerID, *, timeout: float) -> None:
        """Wait until a member has been healthy for the stabilization time. Leader only.

        Raises:
            TimedOutError: definite; it was not healthy for long enough within `timeout` seconds.
            NotLeaderError: definite; this server no longer leads.
        """
        stable_seconds = self._config.server_stabilization_time
        if not stable_seconds:
            return
        deadline = self._now() + timeout
        while True:
            if self._raft.state is not State.LEADER:
                raise UnknownLeaderError(f"server {self._raft.id} no longer leads")
            server = next(
                (member for member in self._list_health() if member.id == server_id), None
            )
            if server is None or is_stable(self._config, server):
                return
            if self._now() >= deadline:
                raise TimedOutError(
                    f"{server_id} is a member, but has no vote yet: it has been healthy for"
                    f" {server.stable_for or 0:.1f} s and needs {stable_seconds:g} s",
                    outcome=Outcome.DEFINITE,
                )
            await asyncio.sleep(min(self._config.update_interval, deadline - self._now()))

    async def _repeat(self, step: Callable[[], Awaitable[None]]) -> None:
        while self._raft.state is not State.SHUTDOWN:
            if self._raft.state is State.LEADER:
                with suppress(NotLeaderError):  # the next leader's autopilot takes over
                    await step()
            await asyncio.sleep(self._config.update_interval)

    async def _count_health(self) -> None:
        now = self._now()
        commits = self._commits
        commits.append((now, self._raft.commit_index))
        while now - commits[0][0] >= max(_OVERDUE_SECONDS, self._contact_threshold):
            _, self._healthy_index = commits.popleft()
        self._counter_of_term().update(now, self._list_contacts())

    async def _make_change(self) -> None:
        """Make the first change that is possible now.

        Others may not be: a silent server may answer when it is dialled, and a healthy one may
        still be behind.
        """
        decisions = decide(self._config, self._list_health())
        joining = {decision.server.id for decision in decisions if isinstance(decision, Promote)}
        self._promotion_indexes = {
            joiner: goal for joiner, goal in self._promotion_indexes.items() if joiner in joining
        }
        for decision in decisions:
            latest = self._raft.get_configuration()
            if self._raft.commit_index < latest.index:
                return  # the last change is not committed yet
            change = self._promote if isinstance(decision, Promote) else self._remove
            try:
                async with asyncio.timeout(_CHANGE_SECONDS):
                    if await change(decision.server, latest.index):
                        return
            except NotLeaderError:
                raise
            except (RaftHttpError, TimeoutError) as error:
                _log.info(
                    "%s: autopilot could not %s %s, and will try again: %s",
                    self._raft.id,
                    "promote" if isinstance(decision, Promote) else "remove",
                    decision.server.id,
                    error or "timed out",
                )

    async def _promote(self, server: ServerHealth, prev_index: Index) -> bool:
        """Give a server its vote, and return whether that was possible.

        It must have all entries that were committed when this was first tried.
        """
        goal = self._promotion_indexes.setdefault(server.id, self._raft.commit_index)
        progress = self._raft.peer_progress(server.id)
        if progress is None or progress.match_index < goal:
            return False
        await self._raft.add_voter(server.id, server.address, prev_index, timeout=_CHANGE_SECONDS)
        del self._promotion_indexes[server.id]
        _log.info("%s: autopilot gave %s its vote", self._raft.id, server.id)
        return True

    async def _remove(self, server: ServerHealth, prev_index: Index) -> bool:
        """Remove a dead server, and return whether that was possible.

        It stays if it answers after all, if copies differ, or if this server no longer leads.
        """
        if await self._answers(server):
            if server.id not in self._answering:
                self._answering.add(server.id)
                _log.warning(
                    "%s: autopilot does not remove %s: it has been silent for %.0f s, but answers"
                    " when it is dialled. See `rafthttp status`, and restart it or renew its"
                    " certificate, or else remove it by hand",
                    self._raft.id,
                    server.id,
                    server.silent_for,
                )
            return False
        self._answering.discard(server.id)
        await self._raft.verify_leader(timeout=_CHANGE_SECONDS)
        decisions = decide(self._config, self._list_health())
        if not any(
            isinstance(decision, Remove) and decision.server.id == server.id
            for decision in decisions
        ):
            return False  # some server was heard meanwhile
        try:
            await self._raft.remove_server(server.id, prev_index, timeout=_CHANGE_SECONDS)
        except ConfigurationChangeError as error:
            text = f"autopilot does not remove {server.id}: {error}"
            if self._refusal_log_limit.allow(server.id, cause=text):
                _log.warning("%s: %s", self._raft.id, text)
            return False
        self._refusal_log_limit.forget(server.id)
        _log.warning(
            "%s: autopilot removes %s, which has been silent for %.0f s",
            self._raft.id,
            server.id,
            server.silent_for,
        )
        return True

    async def _answers(self, server: ServerHealth) -> bool:
        try:
            answering_id = await self._raft.identify(
                Server(server.id, server.address), timeout=_DIAL_SECONDS
            )
        except RemoteError:
            return True  # it refuses, as a server does that has lost its state
        except TransportError as error:
            return is_certificate_outdated(error)  # a renewal brings it back
        return answering_id == server.id

    def _list_health(self) -> tuple[ServerHealth, ...]:
        return self._counter_of_term().health(self._now(), self._list_contacts())

    def _counter_of_term(self) -> HealthCounter:
        """Return the counter of this term. What was counted in an earlier one may be outdated."""
        if self._term != self._raft.current_term:
            self._term = self._raft.current_term
            self._counter = self._new_counter()
            self._promotion_indexes.clear()
        return self._counter

    def _new_counter(self) -> HealthCounter:
        config = self._config
        return HealthCounter(
            self._contact_threshold, config.max_trailing_logs, config.update_interval
        )

    def _list_contacts(self) -> list[MemberContact]:
        raft = self._raft
        now = self._now()
        configuration: Configuration = raft.get_configuration().configuration
        members: list[MemberContact] = []
        for server in configuration:
            if server.id == raft.id:
                members.append(MemberContact(*server, now, True, 0))
                continue
            progress = raft.peer_progress(server.id)
            if progress is None:
                progress = PeerProgress(0, now)
            lag = max(0, raft.commit_index - progress.match_index)
            has_answered = progress.match_index > 0
            is_overdue = progress.match_index < self._healthy_index
            members.append(MemberContact(*server, progress.contact, has_answered, lag, is_overdue))
        return members

    def _now(self) -> float:
        return asyncio.get_running_loop().time()
