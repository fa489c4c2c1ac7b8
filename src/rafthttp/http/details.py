"""Keep the details of a failure out of an answer: the log has them, with an id that both share.

Details are the text of an exception, paths, and the names and addresses of members. A loopback
address earns none, because a proxy on the same host has one, too.
"""

from __future__ import annotations

import logging
import re
import secrets
import time
from functools import lru_cache
from typing import Final

from rafthttp.raft.errors import one_line

_log: Final = logging.getLogger("rafthttp.http")

ERROR_ID_HEADER: Final = "Raft-Error-Id"

MAY_SEE_DETAILS: Final = "rafthttp.may_see_details"
"""The key in an ASGI scope that is true if a token or a list of networks admits the request."""

_REPEAT_SECONDS: Final = 60
"""A lasting cause is logged this often. Probes and other members ask every few seconds."""

_FIGURE: Final = re.compile(r"(?<![\w.:])[0-9][0-9,]*(?:\.[0-9]+)?(?![\w.:])")


def new_error_id() -> str:
    """Return an id that reveals nothing."""
    return secrets.token_hex(6)


def without_details(reason: str, details: str) -> str:
    """Log the details of a lasting cause now and then; return the reason and their id.

    Args:
        reason: a text that anybody may read.
        details: what happened, and what to do. Texts that differ only in figures share an id.
    """
    ids = _ids_of(reason, _FIGURE.sub("", details), time.monotonic() // _REPEAT_SECONDS)
    if not ids:
        ids.append(new_error_id())
        _log.warning("answered with error id %s: %s", ids[0], one_line(details))
    return f"{reason} (error id {ids[0]} in the log)"


@lru_cache(maxsize=64)  # more causes than a process has at a time
def _ids_of(reason: str, details: str, period: float) -> list[str]:
    return []
