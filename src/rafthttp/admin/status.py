"""Report the state of one node, without a request to any other."""

from __future__ import annotations

import logging
import os
from typing import Any

from starlette.requests import Request
from starlette.responses import Response

from rafthttp import ClusterHealth, Node
from rafthttp.admin.access import JSONLine
from rafthttp.node.monitoring.own_report import installed_version
from rafthttp.raft import Raft
from rafthttp.raft.runtime.reporting.notifier import event

_log = logging.getLogger("rafthttp.serve")


def log_serving(raft: Raft, url: str) -> None:
    """Log what a server starts with."""
    values = {
        "url": url,
        "servers": len(list(raft.get_configuration().configuration)),
        "last_index": raft.last_index,
        "snapshot_index": raft.metrics().snapshot_index,
        "version": installed_version(),
    }
    text = "%s serves %s: %d servers, log to %d, snapshot at %d, raft-http %s"
    _log.info(text, raft.id, *values.values(), extra=event("serving", **values))


async def status(node: Node, request: Request, **further: object) -> Response:
    """Return the state of this node and its view of the cluster, with any further fields."""
    del request
    raft, leader = node.raft, node.leader
    latest = raft.get_configuration()
    servers = [
        {"id": s.id, "address": s.address, "suffrage": s.suffrage.name.lower()}
        for s in latest.configuration
    ]
    return JSONLine(
        {
            "id": raft.id,
            "address": raft.address,
            "pid": os.getpid(),
            "path": node.path,
            "cluster_id": node.cluster_id,
            "state": raft.state.value,
            "term": raft.current_term,
            "leader": None if leader is None else leader._asdict(),
            "last_contact": raft.last_contact,
            "commit_index": raft.commit_index,
            "applied_index": raft.applied_index,
            "last_index": raft.last_index,
            "configuration_index": latest.index,
            "servers": servers,
            "member": node.is_member,
            "join_error": node.join_error,
            "conflict": None if node.handler is None else node.handler.conflict.text,
            "health": _health(node.health()),
            **further,
            "stats": raft.stats(),
        }
    )


def _health(health: ClusterHealth | None) -> dict[str, Any] | None:
    """Return the health of the members, if this node leads."""
    if health is None:
        return None
    servers = [
        {
            "id": server.id,
            "healthy": server.healthy,
            "last_contact": server.last_contact,
            "lag": server.lag,
            "stable_for": server.stable_for,
            "silent_for": server.silent_for,
        }
        for server in health.servers
    ]
    return {
        "healthy": health.healthy,
        "failure_tolerance": health.failure_tolerance,
        "servers": servers,
    }
