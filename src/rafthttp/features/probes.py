"""Requests with which a client tries a member. They write nothing."""

from typing import Final

from rafthttp.features.locks.requests import Look, Wait

LOCAL_READ: Final = Look("", 0, is_current=False)
"""A request that needs no leader."""

CONFIRMED_READ: Final = Wait([], 0)
"""A request that needs a leader with a quorum."""
