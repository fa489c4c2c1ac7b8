"""Judge a `Wait`: the user's converters, applied once and in order, give the right value."""

import asyncio
from contextlib import ExitStack, contextmanager
from typing import Literal, NamedTuple

from harness.state.pairs.programs import loaded
from harness.state.pairs.values import carry, with_types
from harness.state.senders import Senders
from rafthttp.features.cluster_state import ClusterState
from rafthttp.features.queues.arguments import TaskSignature
from rafthttp.features.queues.broadcast_values import OtherVersionError
from rafthttp.raft.errors import (
    PausedError,
    ReplicaFailedError,
    ResultUnavailableError,
    VersionError,
)


class Outcome(NamedTuple):
    """What became of a value, and why, if it is not right."""

    verdict: Literal["right", "refused", "wrong"]
    cause: str = ""


class _EndedError(Exception):
    """Its argument is the `Outcome`."""


@contextmanager
def _refusing(who, *errors, verdict="refused"):
    try:
        yield
    except errors as error:
        raise _EndedError(Outcome(verdict, f"{who}: {error}")) from error


def judge_wait(wait):
    """Let a value wait through its releases, and read it."""
    with ExitStack() as stack:
        programs = [
            stack.enter_context(loaded(f"shop_{number}", source))
            for number, source in enumerate(wait.write_programs(), 1)
        ]
        try:
            return _Run(wait, programs).compare()
        except _EndedError as error:
            return error.args[0]


class _Run:
    def __init__(self, wait, programs):
        self._wait = wait
        self._programs = programs
        self._members = Senders(programs[0].Shop)
        self._broadcast = None

    def compare(self):
        first, *later = self._programs
        last = later[-1]
        course = self._wait.course
        with _refusing("the declaration", TypeError):
            for program in later:
                program.Shop._define()
                _ = self._declare_task(program).method
        if course == "waits":
            self._send(first)
        for program in later:
            self._members.call(ClusterState.begin_pause)
            if course == "is sent early":
                self._send(program)
            self._release(program)
        if course in ("is sent late", "is new", "meets old code"):
            self._send(first if course == "is sent late" else last)
        if course == "meets old code":
            found, expected = self._read(first), first.given()
        else:
            found, expected = self._read(last), self._apply_converters()
        if self._view(found) != self._view(expected):
            return Outcome("wrong", f"the reader gets {found!r}, and not {expected!r}")
        return Outcome("right")

    def _apply_converters(self):
        first, *later = self._programs
        value = first.given()
        for program in later:
            value = program.hold(program.converted(carry(self._price_of(value), program)))
        return value

    def _price_of(self, value):
        if not self._wait.has_class:
            return value
        return value["price"] if isinstance(value, dict) else value.price

    def _view(self, value):
        return type(value), with_types(self._price_of(value))

    def _declare_task(self, program):
        version = program.Shop.version
        checked = version if self._wait.is_task_checked else 0
        return TaskSignature("receive", program.receive, version=checked, oldest=version)

    def _release(self, program):
        members = self._members
        signature = self._declare_task(program)
        is_of_worker = self._wait.place == "task of a worker"
        with _refusing("the start", ReplicaFailedError):
            faults = members.release(program.Shop, *([] if is_of_worker else [signature]))
        if faults:
            raise _EndedError(Outcome("refused", f"the start or the trial: {faults[0]}"))
        if is_of_worker:
            members.note_marks(signature)

    def _find_client_version(self, program):
        return program.Shop.version if self._wait.is_client_declared else None

    def _send(self, program):
        members = self._members
        with _refusing("the sender", VersionError, PausedError):
            match self._wait.place:
                case "state":
                    members.call(program.Shop.keep)
                case "task from a command":
                    members.call(program.Shop.send)
                case "dead letter":
                    members.call(program.Shop.send)
                    members.fail_task("receive")
                case "task from a view" | "task of a worker":
                    members.enqueue(self._declare_task(program), program.given())
                case "task from a Client":
                    version = self._find_client_version(program)
                    members.enqueue("receive", program.given(), version=version)
                case "broadcast":
                    version = self._find_client_version(program)
                    self._broadcast = members.publish(program.given(), version)
                case "remembered result":
                    asyncio.run(members.client("key", program.Shop.quote))

    def _read(self, program):
        members = self._members
        wait = self._wait
        if wait.place == "state":
            (value,) = members.first.state.price
            return value
        if wait.place == "broadcast":
            with _refusing("the subscriber", OtherVersionError, TypeError):
                version = self._find_client_version(program)
                return members.hear(self._broadcast, program.Item, version)
        if wait.place == "remembered result":
            with _refusing("the caller", ResultUnavailableError, VersionError):
                return asyncio.run(members.client("key", program.Shop.quote))
        # The trial of a release that converts must name each message that it has seen.
        was_tried = wait.course == "waits" and wait.place != "task of a worker"
        is_too_late = was_tried and wait.releases != "then without marks"
        with _refusing("the task", TypeError, verdict="wrong" if is_too_late else "refused"):
            ((value,),) = members.read_tasks(self._declare_task(program))
        return value
