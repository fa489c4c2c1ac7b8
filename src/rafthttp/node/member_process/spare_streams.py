"""Keep spare streams (`member/links/spare_streams.py`) to all members, however near."""

from __future__ import annotations

import asyncio
from typing import Final

from rafthttp.node.runner import Runner
from rafthttp.support.supervisor import BackgroundTasks

_PAUSE_SECONDS: Final = 0.25


async def keep_spare_streams(runner: Runner, tasks: BackgroundTasks) -> None:
    """Keep spare streams to each other member, until cancelled.

    They stay open afterwards, because a member that stops needs them to hand over its leadership.
    """
    while True:
        if (parts := runner.running) is not None:
            parts.spare_streams.keep_to_all(tasks)
        await asyncio.sleep(_PAUSE_SECONDS)
