"""Report that members of another cluster, with the same secret, count this server as theirs.

That happens when a node lost its disk and its list of members, and so began a cluster of its own;
or when an old member runs beside a recovered cluster. The cluster ids keep the two logs apart, but
clients may write to the wrong one, so a person must decide.
"""

from __future__ import annotations

import logging
import time
from typing import Final

log: Final = logging.getLogger("rafthttp.http")

QUIET_SECONDS: Final = 60.0
"""A conflict is over after this long without a request. Members dial every few seconds."""


class Conflict:
    """The latest request that a member of another cluster has signed."""

    def __init__(self) -> None:
        self._text: str | None = None
        self._ends_at = 0.0

    @property
    def text(self) -> str | None:
        """What is wrong and what to do, or None if there is no conflict."""
        return self._text if time.monotonic() < self._ends_at else None

    def note(self, sender: str, theirs: str, ours: str) -> None:
        """Note a request from the cluster `theirs`; log the first one of a conflict."""
        text = (
            f"{sender} of cluster {theirs} takes this server for a member, but it belongs to"
            f" cluster {ours}. Clients may be writing to two clusters. Stop the nodes of the wrong"
            " one, empty their data directories, and start them with the list of all members"
        )
        if self.text is None:
            log.warning("%s", text)
        self._text, self._ends_at = text, time.monotonic() + QUIET_SECONDS
