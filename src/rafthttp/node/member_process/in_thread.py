"""`MemberThread`: the member on a thread of this process, for tests."""

from __future__ import annotations

from rafthttp.node.member_process.served import ServedNode


class MemberThread:
    """Runs one node, which `Client(node)` reaches at `Host.private_place`."""

    def __init__(self, node: ServedNode) -> None:
        self._node = node

    def keep_running(self) -> None:
        """Start the member for the rest of this process, unless it runs."""

    def enter(self) -> None:
        """Begin the block of `with node:`."""

    def exit(self) -> None:
        """End it."""
