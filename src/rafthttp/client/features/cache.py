"""The cache's `Part` of a client: the reader of its host's table."""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import partial
from typing import Any

from rafthttp.client.background import Background
from rafthttp.client.sender import Sender
from rafthttp.features.cache.local import link
from rafthttp.features.cache.local.reader import TableReader


class CacheOfClient:
    """The `Part` that keeps a client's `reader` connected to the member of its host."""

    def __init__(self, sender: Sender) -> None:
        self._sender = sender
        self.reader: TableReader | None = None

    def start(self) -> None:
        """Wait for the first local read, if this host may have a member."""
        if (local := self._sender.local) is not None and sys.platform == "linux":
            self.reader = TableReader()
            follow = partial(link.follow, self.reader, partial(local.connect_feature, "cache"))
            self._sender.tasks.keep("reports local reads", follow, is_needed=False)

    def close(self, background: Background) -> None:
        """Wait for nothing."""

    def abandon(self) -> None:
        """Give up the table."""
        self.reader = None


def reader_of(get_background: Callable[[], Background]) -> TableReader | None:
    """Return the reader for a client's call: that of a member in this process, or else its own."""
    background = get_background()
    features = None if background.own_host is None else background.own_host.features
    owner: Any = background.parts[CacheOfClient] if features is None else features.by_name["cache"]
    reader: TableReader | None = owner.reader
    return reader
