"""`Keeper`: keeps one member process running for `rafthttp member`, and marks its directory."""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from rafthttp.node.supervision.children import Children
from rafthttp.node.supervision.member_child import MemberChild
from rafthttp.node.supervision.release import Release
from rafthttp.node.workers.messages import Supervision
from rafthttp.node.workers.place import Mark, Place
from rafthttp.node.workers.starting import Starting
from rafthttp.raft.errors import ConfigError

_log: Final = logging.getLogger("rafthttp.workers")

_LOOK_SECONDS: Final = 0.05
_LOCK_TRIES: Final = 5
"""Other processes lock the mark for a moment, to see whether it is locked."""
_TAKE_OVER_SECONDS: Final = 3.0
"""How long a command that has only attached leaves the place to a supervisor that restarts."""
_TERMINATED_SECONDS: Final = 0.5
"""A member that has got SIGTERM is replaced, unless the supervisor gets it within this time."""
_ENDS_MAX: Final = 5
_ENDS_SECONDS: Final = 60.0
"""After so many ends within this time, the member is not replaced again."""
_PAUSE_SECONDS: Final = 1.0
"""After a replacement that did not start."""


class Keeper:
    """Starts, replaces and stops the members of one supervisor.

    Args:
        children: of this process.
        supervision: what the operator has given.
        release: the first one.
        watchdog: see `MemberChild`.

    Attributes:
        can_attach: set once this host has a member that serves.
        is_beside_server: whether that is the member of a web server, which this leaves alone.
        is_ending: whether the supervisor has got a signal to stop.
    """

    def __init__(
        self, children: Children, supervision: Supervision, release: Release, watchdog: float
    ) -> None:
        self._children, self._supervision, self._watchdog = children, supervision, watchdog
        self._release = release
        self.can_attach = asyncio.Event()
        self.is_beside_server = False
        self.is_ending = False
        self._changed = asyncio.Event()
        self._members: list[MemberChild] = []
        self._member: MemberChild | None = None
        self._reloads: list[tuple[Release, asyncio.Future[bool]]] = []
        self._tried_modules: set[str] = set()
        self._place: Place | None = None
        self._mark = Mark(supervision.target, supervision.listen)
        self._mark_file: Starting | None = None
        self._is_first_mark = False

    async def run(self) -> None:
        """Keep a member until cancelled.

        Raises:
            ConfigError: none can be kept.
        """
        member = await self._first_member()
        ends = deque[float](maxlen=_ENDS_MAX)
        while True:
            self._member, self._is_first_mark = member, False
            self.can_attach.set()
            await self._until(lambda: self._has_work(self._member))
            if member.end is not None:
                member = await self._replace(member, ends)
            elif self._reloads:
                member = await self._reload(member)
            elif member.report.is_terminated and not self.is_ending:
                await asyncio.sleep(_TERMINATED_SECONDS)
                if not self.is_ending:
                    member.stop()
                    await self._until(lambda: self._member is None or self._member.end is not None)
            else:
                member = await self._follow_report(member)

    async def reload(self, release: Release) -> bool:
        """Replace the member by one with this code. Return False if it keeps its old code."""
        if self._member is None and self.can_attach.is_set():  # another process keeps it
            self._release = release
            return True
        done = asyncio.Future[bool]()
        self._reloads.append((release, done))
        self._changed.set()
        return await done

    def prepare_stop(self) -> None:
        """Let the member hand over and end its jobs, while the command still uses it."""
        self.is_ending = True
        if self._member is not None:
            self._member.child.send(signal.SIGTERM)

    def stop(self) -> list[int]:
        """Let all members end, and return their process ids."""
        for member in self._members:
            member.stop()
        return [member.child.pid for member in self._members]

    def close(self) -> None:
        """Unlock the mark, after all members have ended. Remove it if none has ever served."""
        if self._mark_file is not None and self._place is not None:
            if self._is_first_mark:
                self._place.mark_file.unlink(missing_ok=True)
            self._mark_file.close()
            self._place.tidy()

    # -- the first member

    async def _first_member(self) -> MemberChild:
        member = await self._found(self._release)
        self._place = place = member.place
        assert place is not None, "`_found` waits for it"
        if member.report.is_beside_server:
            member.stop()
            self.is_beside_server = True
            _log.log(
                logging.INFO if self._supervision.listen is None else logging.WARNING,
                "a web server runs the member of %s, so the command only attaches. To run the"
                " member here, stop that server first",
                place.data_dir or "this node",
            )
            self.can_attach.set()
            await asyncio.Future()
        if not await self._lock(place):
            member.stop()
            await self._stand_by(place)
            member = await self._found(self._release)
        await self._begin(member)
        if place.data_dir is not None and os.environ.get("RAFTHTTP_DATA_DIR"):
            os.environ["RAFTHTTP_DATA_DIR"] = os.fspath(place.data_dir)
        return member

    async def _lock(self, place: Place) -> bool:
        """Mark the directory. Return False if another supervisor has it."""
        for _ in range(_LOCK_TRIES):
            place.prepare()
            before = place.mark()
            try:
                self._mark_file = Starting.lock(place.mark_file)
                if self._mark_file is not None:
                    self._is_first_mark = before is None
                    self._note_jobs((before or self._mark).jobs_in_workers)
                    return True
            except OSError as error:
                raise ConfigError(f"cannot write {place.mark_file}: {error.strerror}") from None
            await asyncio.sleep(_LOOK_SECONDS)
        return False

    def _note_jobs(self, in_workers: bool | None) -> None:
        assert self._mark_file is not None, "only the owner has a member"
        self._mark = replace(self._mark, jobs_in_workers=in_workers)
        self._mark_file.write(self._mark)

    async def _stand_by(self, place: Place) -> None:
        """Let the command use the member of another supervisor. Return once this has the mark."""
        name = f"another `rafthttp member` runs {place.name_occupant()} in {place.directory}"
        if not self._supervision.has_command:
            raise ConfigError(f"{name}. Stop that one first, or give a command that only attaches")
        _log.info("%s, so the command only attaches", name)
        has_port = self._supervision.listen is not None or (place.mark() or Mark()).listen is None
        while True:
            if not self.can_attach.is_set():
                with suppress(OSError), place.connect(_LOOK_SECONDS):
                    self.can_attach.set()
            if not place.expects_member():
                if not self.can_attach.is_set() and await self._lock(place):
                    return
                await asyncio.sleep(_TAKE_OVER_SECONDS)
                if has_port and await self._lock(place):
                    _log.warning("that `rafthttp member` has ended, so this one runs the member")
                    return
            await asyncio.sleep(_LOOK_SECONDS)

    # -- later members

    def _has_work(self, member: MemberChild | None) -> bool:
        assert member is not None, "`run` has set it"
        report = member.report
        return bool(
            member.end is not None
            or self._reloads
            or (report.is_terminated and not self.is_ending)
            or report.jobs_in_workers not in (None, self._mark.jobs_in_workers)
            or {*report.modules} - self._tried_modules
        )

    async def _replace(self, member: MemberChild, ends: deque[float]) -> MemberChild:
        """Start the same release again, although a link may lead to the next one by now."""
        reason = member.end
        while True:
            ends.append(time.monotonic())
            if len(ends) == _ENDS_MAX and ends[-1] - ends[0] < _ENDS_SECONDS:
                raise ConfigError(
                    f"{reason}. That is its {_ENDS_MAX}th end within {_ENDS_SECONDS:g} s, so it is"
                    " not started again"
                )
            _log.error("%s. Starting another one", reason)
            try:
                return await self._begin(await self._found(member.release))
            except ConfigError as error:
                reason = str(error)
            await asyncio.sleep(_PAUSE_SECONDS)

    async def _reload(self, member: MemberChild) -> MemberChild:
        reloads, self._reloads = self._reloads, []
        self._tried_modules.clear()
        successor = await self._succeed(member, reloads[-1][0])
        for _, done in reloads:
            if not done.done():
                done.set_result(successor is not member)
        return successor

    async def _follow_report(self, member: MemberChild) -> MemberChild:
        if member.report.jobs_in_workers is not None:
            with suppress(OSError):  # the disk is full
                self._note_jobs(member.report.jobs_in_workers)
        if not (modules := {*member.report.modules} - self._tried_modules):
            return member
        self._tried_modules |= modules
        _log.warning(
            "the workers have jobs in %s, so the member starts again with these. To spare that,"
            " import them in the module of %s",
            ", ".join(sorted(modules)),
            self._supervision.target,
        )
        known = member.release.modules
        return await self._succeed(member, member.release._replace(modules=(*known, *modules)))

    async def _succeed(self, member: MemberChild, release: Release) -> MemberChild:
        """Return a successor, or the same member if that does not start."""
        try:
            return await self._begin(await self._found(release))
        except ConfigError as error:
            _log.error("the member keeps its old code: %s", error)
            return member

    # -- one member

    async def _found(self, release: Release) -> MemberChild:
        """Start a member process, and wait until it has imported the node."""
        member = MemberChild(
            self._children, self._supervision, release, self._watchdog, self._changed.set
        )
        self._members = [*(one for one in self._members if one.end is None), member]
        await self._until(lambda: member.place is not None or member.end is not None)
        if member.end is not None:
            raise ConfigError(member.end)
        if self._place not in (None, member.place):
            member.stop()
            assert self._place is not None, "as above"
            raise ConfigError(
                f"its settings now lead to another directory than {self._place.directory}."
                " Correct them, or restart `rafthttp member`"
            )
        return member

    async def _begin(self, member: MemberChild) -> MemberChild:
        member.begin()
        await self._until(lambda: member.report.is_serving or member.end is not None)
        if not member.report.is_serving:
            raise ConfigError(member.end)
        return member

    async def _until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            self._changed.clear()
            await self._changed.wait()
