"""Warn once if a member without a data directory has something that users would miss."""

from __future__ import annotations

import asyncio
import logging
from typing import Final

from rafthttp.features.cluster_state import ClusterState

_log: Final = logging.getLogger("rafthttp.node")

_PAUSE_SECONDS: Final = 0.5


async def warn_of_state_in_memory(server_id: str, state: ClusterState) -> None:
    """Wait until the state has tasks or sessions, and then warn. Look again when cancelled."""
    try:
        while not _list_contents(state):  # noqa: ASYNC110 - these writes wake no waiter
            await asyncio.sleep(_PAUSE_SECONDS)
    finally:
        if contents := _list_contents(state):
            _log.warning(
                "%s keeps %s only in memory, so a restart loses them. Set RAFTHTTP_DATA_DIR or"
                " pass data_dir=",
                server_id,
                " and ".join(contents),
            )


def _list_contents(state: ClusterState) -> list[str]:
    """Return which of "tasks" and "sessions" the state has."""
    contents = []
    if state.message_queues:
        contents.append("tasks")
    for name, namespace in state.namespaces.items():
        newest_key = next(reversed(namespace.records), None)
        if newest_key is None:
            continue
        # Django's sessions have a namespace of their own, and those of Flask-Session a prefix.
        if "session" in name.lower() or "session:" in newest_key:
            contents.append("sessions")
            break
    return contents
