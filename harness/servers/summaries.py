"""Summaries of clusters, as their members send them when they meet."""

import itertools

import msgspec

from rafthttp.member.membership.ranking import NOT_YET, ClusterSummary
from rafthttp.raft.offline.cluster_id import Replacement
from rafthttp.raft.types import ServerAddress, ServerID


def summary(
    cluster_id: str,
    servers: str,
    members: str = "",
    *,
    replaces: str = "",
    at: int = 1,
    **fields: object,
) -> ClusterSummary:
    """Describe a cluster by letters for hosts. The first of `servers` is the one that speaks."""
    addresses = tuple(ServerAddress(f"{host}:1") for host in servers)
    usual = ClusterSummary(
        cluster_id,
        ServerID("n"),
        addresses[0],
        addresses,
        tuple(ServerAddress(f"{host}:1") for host in members),
        has_data=True,
        replacement=Replacement(at, tuple(replaces.split())) if replaces else Replacement(),
        serves_since_ns=1,
        lists_only_itself=members == servers[0],
    )
    return msgspec.structs.replace(usual, **fields)


def list_summaries(cluster_id: str, own: str, other_id: str) -> list[ClusterSummary]:
    """Return every kind of summary that the host `own`, which is `a` or `b`, may send."""
    found = [summary(cluster_id, own, is_trial=True)]
    servers = own + "abc".replace(own, "")
    origins = [("", 0), ("earlier", 1), ("earlier", 2), (other_id, 3)]
    for (replaces, at), members in itertools.product(origins, ("", own, "abc")):
        origin = {"replaces": replaces, "at": at}
        found.append(summary(cluster_id, servers, members, **origin))
        found.append(summary(cluster_id, servers, members, has_leader=False, **origin))
        for has_data, has_lost, since in itertools.product(
            {True, bool(replaces)}, (False, True), (1, NOT_YET)
        ):
            fields = {"has_data": has_data, "has_lost": has_lost, "serves_since_ns": since}
            found.append(summary(cluster_id, own, members, **origin, **fields))
    return found
