"""Watch which clusters have a leader: one that serves must stay, and a replaced one get none."""

import asyncio
import time
from collections import Counter
from collections.abc import Sequence
from typing import Final, NamedTuple

from harness.invariants import InvariantError
from harness.server_simulator.wrong_settings.hosts import Host, cluster_of, secret_of, servers_of

_TICK_SECONDS: Final = 0.1
_ELECTION_SECONDS: Final = 7.0
"""A majority that runs for so long has elected a leader, even after split votes."""
_NOTICE_SECONDS: Final = 0.7
"""An old member that has run for so long beside the new cluster must know of it."""
_RESTART_SECONDS: Final = 10.0
"""And it must not forget that cluster while that is down for so long."""


class _Replacement(NamedTuple):
    old: str | None
    at: float
    is_recovery: bool


class _Warning(NamedTuple):
    """From when and until when a process has run beside a cluster that replaces its own."""

    since: float
    until: float


def _is_reachable(host: Host) -> bool:
    """Return whether a member runs with the right secret, and where its cluster expects it."""
    assert host.node is not None
    server = servers_of(host).get(host.node.id)
    is_in_place = server is not None and server.address == host.node.address == host.address
    return is_in_place and secret_of(host) == "secret"


class Leaders:
    """Looks at all hosts ten times a second.

    Attributes:
        have_led: The clusters that have had a leader.
        founded: The clusters of which a member has listed only itself.
    """

    def __init__(self, hosts: Sequence[Host], seen: Counter[str]) -> None:
        self.have_led: set[str] = set()
        self.founded: set[str] = set()
        self._hosts = hosts
        self._seen = seen
        self._replacements: dict[str, _Replacement] = {}
        self._able_since: dict[str, float] = {}
        """From this time on, a cluster has had all that it needs to elect a leader, but none."""
        self._served_on: set[str] = set()
        """These have had a leader since any replacement, and some member has run ever since."""
        # The keys are nodes, which stand for one run of a host.
        self._led_at: dict[object, float] = {}
        self._warnings: dict[object, _Warning] = {}

    def note_replacement(self, new: str, old: str | None, *, is_recovery: bool) -> None:
        """Note a recovery or a restore."""
        self._replacements[new] = _Replacement(old, time.monotonic(), is_recovery)
        self._served_on -= {old}

    def note_stop(self) -> None:
        """Note that a host has stopped, and perhaps with it the last member of a cluster."""
        self._served_on &= set(map(cluster_of, self._hosts))

    def is_trial(self, host: Host) -> bool:
        """Return whether a member was restored, and runs without a list."""
        replacement = self._replacements.get(cluster_of(host) or "")
        is_restored = replacement is not None and not replacement.is_recovery
        return is_restored and "RAFTHTTP_MEMBERS" not in host.variables

    async def watch(self) -> None:
        """Check until the task is cancelled."""
        while True:
            await asyncio.sleep(_TICK_SECONDS)
            clusters: dict[str, list[Host]] = {}
            for host in self._hosts:
                if (cluster := cluster_of(host)) is not None:
                    clusters.setdefault(cluster, []).append(host)
                    if host.variables.get("RAFTHTTP_MEMBERS") == host.node.address:
                        self.founded.add(cluster)
            self._able_since = {
                cluster: self._able_since.get(cluster, time.monotonic())
                for cluster, members in clusters.items()
                if self._check_cluster(cluster, members)
            }

    def _check_cluster(self, cluster: str, members: list[Host]) -> bool:
        """Check the running members of a cluster. Return whether they owe it a leader."""
        now = time.monotonic()
        replaced_at = max(
            (one.at for one in self._replacements.values() if one.old == cluster), default=0.0
        )
        has_served_on = cluster in self._served_on
        has_witness = any(self._led_at.get(host.node, 0.0) > replaced_at for host in members)
        configuration = servers_of(max(members, key=lambda host: host.node.raft.last_index))
        voters = [
            host for host in members if configuration.has_vote(host.node.id) and _is_reachable(host)
        ]
        following = [host for host in members if host.node.leader is not None]
        if following:
            self.have_led.add(cluster)
            self._served_on.add(cluster)
            self._led_at.update((host.node, now) for host in following)
        if len(configuration.voters) == 1:
            return False
        warned = [host for host in voters if self._is_warned(host)]
        is_barred = len(warned) > len(configuration.voters) - configuration.quorum_size
        if following and is_barred and not has_served_on:
            raise InvariantError("replaced: old members have elected a leader")
        if is_barred and not has_served_on:
            self._seen["withheld"] = 1
        self._warn(cluster, voters)
        may_be_replaced = replaced_at and not has_witness
        if following or may_be_replaced or len(voters) < configuration.quorum_size:
            return False
        if now - self._able_since.get(cluster, now) > _ELECTION_SECONDS:
            names = [host.name for host in voters]
            raise InvariantError(f"stays: {names} are a majority, and have no leader")
        return cluster in self.have_led

    def _warn(self, cluster: str, members: list[Host]) -> None:
        """Note the old members beside which a cluster runs that has replaced theirs."""
        now = time.monotonic()
        for host in self._hosts:
            replacement = self._replacements.get(cluster_of(host) or "")
            if replacement is None or replacement.old != cluster or self.is_trial(host):
                continue
            # A member that has joined it needs a moment to learn of the replacement.
            is_first = servers_of(host).servers[0].id == host.node.id
            if is_first and _is_reachable(host) and host.node.raft.failure is None:
                for old in members:
                    if servers_of(old).by_address(host.address) is not None:
                        since = self._warnings.get(old.node, _Warning(now, now)).since
                        self._warnings[old.node] = _Warning(since, now)

    def _is_warned(self, host: Host) -> bool:
        warning = self._warnings.get(host.node)
        if warning is None or time.monotonic() - warning.until > _RESTART_SECONDS:
            return False
        return warning.until - warning.since >= _NOTICE_SECONDS

    def note_given_up(self) -> None:
        """Note that a directory was moved away or changed, which may end a replacement."""
        self._warnings.clear()
