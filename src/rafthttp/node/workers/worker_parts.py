"""`WorkerParts`: the parts of a node in an ASGI worker, from one start to the next stop.

The worker has a copy of the state, and its own locks and jobs. For all else it asks its member.
"""

from __future__ import annotations

import asyncio
import os
import threading
from collections import Counter
from collections.abc import Callable
from contextlib import AsyncExitStack, suppress
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from rafthttp.node.coordination import Coordination
from rafthttp.node.given_state import TypedState
from rafthttp.node.membership.health import ClusterHealth
from rafthttp.node.monitoring.namespaces import Reads
from rafthttp.node.monitoring.overview import Overview
from rafthttp.node.monitoring.readiness import READ_SECONDS
from rafthttp.node.serving import Standing
from rafthttp.node.settings import NO_ADDRESS
from rafthttp.node.web_server import call_while_port_is_closed
from rafthttp.node.workers import questions
from rafthttp.node.workers.link import Link
from rafthttp.node.workers.questions import MemberStatus, Question, Reply, decode, encode
from rafthttp.raft.errors import Outcome, RaftError
from rafthttp.raft.support.supervisor import Supervisor
from rafthttp.raft.types import Leader
from rafthttp.state.jobs.jobs import Jobs

_REPORT_SECONDS: Final = 1.0
"""Between two reports of counts and jobs, and the timeout of one."""

_REPLY_SECONDS: Final = 2.0
"""Added to the time that the member may work on a question. So its own error comes first."""


class WorkerParts:
    """Implements `Serving` with a link to the member process.

    Args:
        link: is open.
        typed: has the copy of the state.
        jobs: those that the application has declared.
        tasks: those of the node.
        timeout: that of the node.

    Attributes:
        status: the latest that the member has sent.
        name: of this worker, for the log and as the owner of its locks.
    """

    def __init__(
        self, link: Link, typed: TypedState, jobs: Jobs, tasks: Supervisor, timeout: float
    ) -> None:
        self._link = link
        self._timeout = timeout
        self.loop = asyncio.get_running_loop()
        self.requests = link.requests
        self.tasks = tasks
        self.status = decode(link.status, MemberStatus)
        link.on_status = lambda: self._note(decode(link.status, MemberStatus))
        self.name = tasks.owner = f"{self.status.id} (worker {os.getpid()})"
        self.coordination = Coordination(
            self.name, lambda: self.leader is not None, typed.cluster, jobs, timeout
        )
        self._typed = typed
        typed.withheld = lambda: self.status.standing.withheld
        self._note(self.status)
        self._counting = threading.Lock()
        self._reported = Counter[str]()
        self._cache = typed.cache
        self._reported_reads = typed.cache.reads()  # the cache outlives a stop
        self._members_jobs: tuple[int, frozenset[str]] = (0, frozenset())
        """The process id of a member, and the jobs that it has declared itself."""

    def start_tasks(self, stack: AsyncExitStack, end_streams: Callable[[], None]) -> None:
        """Start the background tasks, which `stack` ends."""
        tasks, address = self.tasks, self.status.address
        port = None if address == NO_ADDRESS else int(address.rpartition(":")[2])
        stack.push_async_callback(tasks.close)
        self.coordination.start(tasks)
        tasks.keep("reports to the member process", self._keep_reporting, is_needed=False)
        tasks.keep(
            "watches the web server",
            lambda: call_while_port_is_closed(port, end_streams),
            is_needed=False,
        )

    @property
    def failure(self) -> str | None:
        """Why this worker cannot do its work, whatever the member can; None if it can."""
        return self._link.failure or self.tasks.failure

    @property
    def leader(self) -> Leader | None:
        """The leader that the member knows; None while there is no member."""
        return self.status.leader if self._link.is_attached else None

    def standing(self) -> Standing:
        """Return how the member stood to its cluster, a second ago at most."""
        return self.status.standing

    def health(self) -> ClusterHealth | None:
        """Return the health of every member, or None if this host's member does not lead."""
        return self.status.health if self._link.is_attached else None

    async def overview(self) -> Overview:
        """Let the member ask all members for their reports."""
        return msgspec.convert(await self._ask(questions.OVERVIEW, Question()), Overview)

    async def status_page(self) -> dict[str, Any]:
        """Return the member's page `/status`, and which worker has asked for it."""
        return {**await self._ask(questions.STATUS_PAGE, Question()), "worker_pid": os.getpid()}

    async def obstacle(self, *, must_be_ready: bool) -> str | None:
        """Return why a probe fails for this worker or for its member, or None."""
        question = Question(must_be_ready=must_be_ready)
        try:
            obstacle: str | None = self.failure or await self._ask(questions.PROBE, question)
            if obstacle is None and must_be_ready:
                await self.requests.read_index(READ_SECONDS)
        except RaftError as error:
            return f"{self.name} cannot serve, and tries again: {error}"
        return obstacle

    async def leave(self, seconds: float) -> None:
        """Ask the cluster to remove the member."""
        # It may first have to end a join, which has the same timeout.
        await self._ask(questions.LEAVE, Question(seconds), 2 * seconds)

    async def transfer_leadership(self, to: str | None, seconds: float | None) -> Leader:
        """Let another member lead; see `Node.leadership_transfer`."""
        leader = await self._ask(
            questions.TRANSFER, Question(seconds, to), seconds or self._timeout
        )
        return Leader(*leader)

    async def prepare_stop(self, seconds: float) -> None:
        """Give back the locks within these seconds. The member leads on."""
        await self.coordination.close(seconds)
        if seconds > 0 and self._link.is_attached:
            with suppress(RaftError):
                await self._send_report(self.take_counts(), min(seconds, _REPORT_SECONDS))

    def take_counts(self) -> Question:
        """Return a question with the calls that the member has not counted, on any thread."""
        with self._counting:
            counts = Counter({one.value: self.requests.failures[one] for one in Outcome})
            counts["commands"] = self.requests.commands
            new, self._reported = counts - self._reported, counts
            reads = self._take_reads()
        return Question(commands=new.pop("commands", 0), failures=dict(new), reads=reads)

    def _take_reads(self) -> Reads:
        before, self._reported_reads = self._reported_reads, self._cache.reads()
        new: Reads = {}
        for name, (hits, misses) in self._reported_reads.items():
            old_hits, old_misses = before.get(name, (0, 0))
            if hits < old_hits or misses < old_misses:  # it gave way to another name meanwhile
                new[name] = hits, misses
            elif hits > old_hits or misses > old_misses:
                new[name] = hits - old_hits, misses - old_misses
        return new

    def _note(self, status: MemberStatus | None) -> None:
        if status is not None and status.clock >= self.status.clock:
            self.status = status
            if status.standing.withheld is not None:
                self._typed.end_reads()

    async def _ask(self, name: str, question: Question, seconds: float = 0.0) -> Any:
        """Ask the member, which may work on the question for these seconds."""
        body = await self._link.call(name, encode(question), seconds + _REPLY_SECONDS)
        answer = decode(body, Reply)
        self._note(answer.status)
        return answer.result()

    async def _keep_reporting(self) -> None:
        while True:
            await asyncio.sleep(_REPORT_SECONDS)
            if self._link.is_attached:
                with suppress(RaftError):  # a member that has ended has no counts either
                    await self._report()

    async def _report(self) -> None:
        jobs, pid = self.coordination.jobs, self.status.pid
        if jobs.names and self._members_jobs[0] != pid:
            self._members_jobs = pid, frozenset(await self._ask(questions.JOB_NAMES, Question()))
        own = jobs.names - self._members_jobs[1]
        listed = [job for job in jobs.status() if job.name in own] if own else []
        await self._send_report(replace(self.take_counts(), jobs=listed), _REPORT_SECONDS)

    async def _send_report(self, report: Question, seconds: float) -> None:
        if report != Question():
            await self._link.call(questions.REPORT, encode(report), seconds)
