"""The log of the channel layer. It limits how often each kind of warning appears."""

from __future__ import annotations

import logging
from typing import Final

from rafthttp.raft.support.bounded_log import BoundedLog

log: Final = BoundedLog(logging.getLogger("rafthttp.contrib.channels"))


def warn_of_full_channel(channel: str) -> None:
    """Log that a message was dropped because its channel is full."""
    log.warning(
        "The channel %r is full, so a message for it is dropped. Its consumer is too slow or has"
        " ended. For bursts, raise `capacity`",
        channel,
    )
