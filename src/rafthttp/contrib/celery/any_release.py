"""Make the broker's calls also while some members run an earlier release."""

from __future__ import annotations

from functools import partial
from typing import TypeVar

from rafthttp.contrib.clients import AdapterCluster
from rafthttp.features.queues.calls import QueueCall
from rafthttp.features.queues.timely import ask_in_time
from rafthttp.raft.errors import VersionError

_T = TypeVar("_T")


def ask_any_release(cluster: AdapterCluster, call: QueueCall[_T]) -> _T:
    """Add messages. Until all members know revocable messages and replies, add plain ones."""
    return ask_in_time(partial(_ask_or_add_plain, cluster), call)


def _ask_or_add_plain(cluster: AdapterCluster, call: QueueCall[_T]) -> _T:
    try:
        return cluster.ask(call)
    except VersionError:
        plain_call = call.with_plain_puts()
        if plain_call.data == call.data:
            raise
    return cluster.ask(plain_call)
