"""Judge a `Wait`: the user's converters, applied once and in order, give the right value."""

import logging
import re
from contextlib import ExitStack, contextmanager
from logging.handlers import BufferingHandler
from typing import NamedTuple

from harness.state.pairs.classes import CLASSES
from harness.state.pairs.programs import loaded
from harness.state.pairs.values import carry, with_types
from harness.state.typed_members import Members
from rafthttp.features.cluster_state import ClusterState
from rafthttp.features.queues import calls
from rafthttp.features.queues.arguments import TaskSignature, build_enqueue_call
from rafthttp.features.queues.broadcast_values import build_value_reader, write_broadcast
from rafthttp.features.queues.operations import Join, Work
from rafthttp.raft.errors import ReplicaFailedError
from rafthttp.state.replica.stored_log import warn_of_task_marks
from rafthttp.state.replica.trial import TrialOrder, try_activation

_QUEUE = "task/receive"
_CONSUMER = "consumer/worker"
_NOW_NS = 1_700_000_000_000_000_000


class Outcome(NamedTuple):
    """What became of a value.

    Attributes:
        difference: from the right value, or the error of its reader, or nothing.
        refusal: with which a start or a trial has refused a release, or nothing.
        warnings: of the starts, the trials and the subscriber.
    """

    difference: str = ""
    refusal: str = ""
    warnings: tuple[str, ...] = ()

    @property
    def is_right(self):
        """Whether all releases became active, and the reader has got the right value."""
        return not self.difference and not self.refusal

    def names(self, mark):
        """Return whether the refusal names a marked place, or without a refusal, a warning."""
        texts = [self.refusal] if self.refusal else self.warnings
        return any(re.search(mark, text) for text in texts)


class _RefusedError(Exception):
    pass


def judge_wait(wait):
    """Let a value wait through its releases, and read it with the last one."""
    with ExitStack() as stack:
        programs = [
            stack.enter_context(loaded(f"shop_{number}", source))
            for number, source in enumerate(wait.write_programs(), 1)
        ]
        run = _Run(wait, programs)
        try:
            difference = run.compare()
        except _RefusedError as error:
            return Outcome(refusal=str(error), warnings=tuple(run.warnings))
        return Outcome(difference, warnings=tuple(run.warnings))


def _with_task(signatures):
    """Return a class of members whose trial knows the task of each release, as a node's does."""

    class MembersWithTask(Members):
        def try_activation(self):
            fsm = self.first.restarted().fsm
            fsm.cluster.declare_task(signatures[type(fsm.application)])
            return try_activation(fsm, TrialOrder(len(self.log), _NOW_NS))

    return MembersWithTask


@contextmanager
def _collecting(warnings):
    """Add what the library logs to a list."""
    handler = BufferingHandler(capacity=100)
    logger = logging.getLogger("rafthttp")
    logger.addHandler(handler)
    try:
        yield
    finally:
        logger.removeHandler(handler)
        warnings += [record.getMessage() for record in handler.buffer]


class _Run:
    def __init__(self, wait, programs):
        self.warnings = []
        self._wait = wait
        self._programs = programs
        self._signatures = {one.Shop: TaskSignature("receive", one.receive) for one in programs}
        self._members = _with_task(self._signatures)(programs[0].Shop)
        self._bytes = b""
        """A broadcast or an answer, which waits outside of the state."""

    def compare(self):
        first, *later = self._programs
        if self._wait.sender == "first":
            self._send(first)
        for program in later:
            self._deploy(program)
            if self._wait.sender == "last":
                self._send(program)
            self._activate()
        expected = self._apply_converters()
        try:
            found = self._read(later[-1])
        except Exception as error:  # noqa: BLE001 - it is the outcome
            return f"the reader gets {error!r}, and not {expected!r}"
        if self._view(found) != self._view(expected):
            return f"the reader gets {found!r}, and not {expected!r}"
        return ""

    def _apply_converters(self):
        first, *later = self._programs
        value = first.given()
        for program in later:
            value = program.hold(program.converted(carry(self._price_of(value), program)))
        return value

    def _price_of(self, value):
        if self._wait.holder not in CLASSES:
            return value
        return value["price"] if isinstance(value, dict) else value.price

    def _view(self, value):
        return type(value), with_types(self._price_of(value))

    def _deploy(self, program):
        if self._wait.is_paused:
            self._members.call(ClusterState.begin_pause)
        try:
            self._members.deploy(program.Shop)
        except (ReplicaFailedError, TypeError) as error:
            raise _RefusedError(f"the start: {error}") from error
        fsm = self._members.first.fsm
        fsm.cluster.declare_task(self._signatures[program.Shop])
        self.warnings += warn_of_task_marks(fsm, is_brief=True)

    def _activate(self):
        if self._members.first.fsm.rules.needs_trial:
            result = self._members.try_activation()
            self.warnings += result.warnings
            if result.faults:
                raise _RefusedError(f"the trial: {'. '.join(result.faults)}")
        self._members.activate()

    def _send(self, program):
        members = self._members
        fsm = members.first.fsm
        match self._wait.place:
            case "state":
                members.call(program.Shop.keep)
            case "task from a command":
                members.call(program.Shop.send)
            case "task from a view":
                self._enqueue(self._signatures[program.Shop], program, (fsm.task_version,))
            case "task from a Client":
                self._enqueue("receive", program, ())
            case "dead letter":
                members.call(program.Shop.send)
                self._fail_task()
            case "broadcast":
                self._bytes = write_broadcast(program.given())
            case "remembered result":
                self._bytes = members.apply(fsm.encode(program.Shop.quote, (), {})[1])

    def _enqueue(self, task, program, stamp):
        call = build_enqueue_call(task, [program.given()], {}, 0, None, 0, None, *stamp)
        self._ask(ClusterState.change_queues, call)

    def _fail_task(self):
        fence = self._consume(Join(_CONSUMER, "n1", 60.0))
        self._consume(Work(_CONSUMER, fence, 1, ({_QUEUE: 0}, 1), [], [], False))
        ((delivery, message),) = self._members.first.fsm.cluster.consumers[_CONSUMER].held.items()
        settled = [(delivery, message.number, "dead", 0, "the mail server is down")]
        self._consume(Work(_CONSUMER, fence, 2, None, settled, [], True))

    def _consume(self, operation):
        return self._ask(ClusterState.consume, calls.QueueCall(operation, int))

    def _ask(self, command, call):
        return call.result(self._members.call(command, _NOW_NS, call.data))

    def _read(self, program):
        fsm = self._members.first.fsm
        match self._wait.place:
            case "state":
                (value,) = fsm.application.price
                return value
            case "broadcast":
                with _collecting(self.warnings):
                    return build_value_reader(program.Item)(self._bytes)
            case "remembered result":
                return fsm.result(fsm.method(program.Shop.quote), self._bytes)
            case "dead letter":
                (message,) = fsm.cluster.dead_letters.values()
            case _:
                (message,) = fsm.cluster.message_queues[_QUEUE].waiting.values()
        rules = fsm.rules.of[""]
        return self._signatures[program.Shop].read(message.body, rules.table, fit=rules.fit)[0]
