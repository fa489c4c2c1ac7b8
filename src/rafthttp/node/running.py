"""The parts of a node while it runs, and the tasks that work for it in the background."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass
from functools import partial
from typing import Final

from rafthttp.http.incoming.handler import Handler
from rafthttp.http.layer import Layer
from rafthttp.http.membership import handle_change_requests
from rafthttp.node.agreement import Agreement
from rafthttp.node.autopilot import Autopilot
from rafthttp.node.coordination import Coordination
from rafthttp.node.leader_client import LeaderClient
from rafthttp.node.membership import Membership
from rafthttp.node.monitor import Monitor
from rafthttp.node.overview import Overview
from rafthttp.node.requests import Requests
from rafthttp.node.settings import NO_ADDRESS
from rafthttp.node.web_server_stop import hand_over_when_web_server_stops
from rafthttp.raft.raft import Raft
from rafthttp.raft.support.supervisor import Supervisor

_log = logging.getLogger("rafthttp.node")

HAND_OVER_SECONDS: Final = 1.0
"""How long a stop may wait until another member leads: the default election timeout. In a healthy
cluster it takes milliseconds."""

_CHANGES: Final = "changes the membership"

_FINISH_SECONDS_MAX: Final = 5.0
"""How long a stop waits for the task that changes the membership. The task ends with the server;
this bound only keeps a defect from hanging the stop."""


@dataclass(frozen=True, slots=True)
class RunningNode:
    """The parts of a node between one start and the next stop. They belong to one event loop."""

    loop: asyncio.AbstractEventLoop
    raft: Raft
    layer: Layer
    handler: Handler
    membership: Membership
    autopilot: Autopilot
    leader_client: LeaderClient
    requests: Requests
    monitor: Monitor
    end_streams: Callable[[], None]
    tasks: Supervisor
    coordination: Coordination | None
    """None with an `FSM`, whose log has no place for locks and jobs."""
    agreement: Agreement | None
    """Compares the members' copies of a `StateMachine`; None with an `FSM`."""
    hands_over: bool
    """Whether a leader transfers leadership when its web server stops."""

    @property
    def is_member(self) -> bool:
        """Whether the node is in the latest configuration it knows, and has not left since."""
        return self.membership.is_member(self.raft.get_configuration())

    async def overview(self) -> Overview:
        """Ask all members for their reports, and add what keeps this node from joining."""
        has_joined = self.is_member and not self.membership.is_joining
        obstacle = None if has_joined else self.membership.obstacle
        return await self.monitor.overview(obstacle, self.coordination)

    def start_tasks(self, stack: AsyncExitStack) -> None:
        """Start the background tasks. `stack` ends them, and shuts the server down between them."""
        tasks = self.tasks
        tasks.keep(_CHANGES, self._handle_change_requests)
        stack.push_async_callback(_finish, tasks)
        stack.push_async_callback(self.requests.close)
        stack.push_async_callback(self.raft.shutdown)
        stack.push_async_callback(self.leader_client.close)
        stack.push_async_callback(self.monitor.close)
        stack.push_async_callback(partial(tasks.close, but=_CHANGES))
        tasks.keep("follows the leader", self.requests.watch_leader)
        tasks.keep("measures the load", self.monitor.run, is_needed=False)
        tasks.keep("watches the web server", self._watch_web_server, is_needed=False)
        self.autopilot.start(tasks)
        if self.coordination is not None:
            self.coordination.start(tasks)
        if self.agreement is not None:
            self.agreement.start(tasks)

    async def _handle_change_requests(self) -> None:
        await handle_change_requests(
            self.raft,
            self.handler.requests(),
            wait_stable=self.autopilot.wait_stable,
            check_sender=self.membership.check_sender,
        )

    async def _watch_web_server(self) -> None:
        address = self.layer.address
        advertised_port = None if address == NO_ADDRESS else int(address.rpartition(":")[2])
        await hand_over_when_web_server_stops(
            self.raft,
            self.leader_client,
            self.handler.call_streams,
            lambda: self.handler.port or advertised_port,
            HAND_OVER_SECONDS,
            self.end_streams,
            hands_over=self.hands_over,
        )


async def _finish(tasks: Supervisor) -> None:
    """Wait for the tasks that end with the server, but not for ever."""
    if not tasks.tasks:
        return
    _, left = await asyncio.wait(tasks.tasks, timeout=_FINISH_SECONDS_MAX)
    for task in left:
        _log.error(
            "the task that %s had not ended %g s after the server, and was cancelled. This is a"
            " defect of raft-http; nothing is lost",
            task.get_name(),
            _FINISH_SECONDS_MAX,
        )
    await tasks.close()
