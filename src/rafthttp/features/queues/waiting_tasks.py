"""Find the waiting tasks that a release could not run, or might misread, for its trial."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

from rafthttp.features.queues.arguments import (
    QUEUE_PREFIX,
    TaskSignature,
    is_written_by_command,
)
from rafthttp.features.queues.earlier_arguments import EarlierTypeError
from rafthttp.features.queues.records import Message
from rafthttp.features.queues.replaced_enums import EnumReading
from rafthttp.features.queues.task_versions import read_version
from rafthttp.state.marks.conversions import Inspect
from rafthttp.state.marks.fit import Fit
from rafthttp.state.marks.review import Concern, Review, TaskWriter

_OR_RUN: Final = ". Or first let the earlier release run such messages"


class _Finding(NamedTuple):
    """What some messages of one task have in common."""

    queue: str
    concern: Concern
    is_dead: bool


class WaitingTasks:
    """Reads messages as a release would, and collects what goes wrong.

    Args:
        signatures: of the tasks that this process declares, by their queues. In the messages of
            any other task, only the classes of the state are checked.
        fit: of the state machine, with the release active.
        review: looks for values that may be misread.
        may_lack_tasks: whether the members may declare other tasks. Such a task may read a removed
            attribute, so that is only a warning.
    """

    def __init__(
        self,
        signatures: Mapping[str, TaskSignature],
        fit: Fit,
        review: Review | None,
        *,
        may_lack_tasks: bool,
    ) -> None:
        self._signatures = signatures
        self._fit = fit
        self._review = review
        self._may_lack_tasks = may_lack_tasks
        self._undeclared = TaskSignature("undeclared", _take_anything)
        self._reading_both = TaskSignature("undeclared", _take_anything, is_subscriber=True)
        self._reviewed_queues: set[str] | None = None
        """Without a trial, a review is only for the tasks that have converters of their own."""
        if review is not None and not review.is_trial:
            self._reviewed_queues = {
                queue for queue, signature in signatures.items() if signature.list_unrecorded(fit)
            }
        self._numbers: dict[_Finding, list[int]] = {}

    def check(self, messages: Iterable[Message], *, are_dead: bool = False) -> None:
        """Read some messages. Dead letters cause only warnings, as nobody may ever revive them."""
        for message in messages:
            if self._is_checked(message.queue):
                for concern in dict.fromkeys(self._list_concerns(message, is_dead=are_dead)):
                    is_fault = concern.is_fault and not are_dead
                    finding = _Finding(message.queue, Concern(concern.text, is_fault), are_dead)
                    self._numbers.setdefault(finding, []).append(message.number)

    def _is_checked(self, queue: str) -> bool:
        if self._reviewed_queues is not None:
            return queue in self._reviewed_queues
        return queue.startswith(QUEUE_PREFIX)

    def _list_concerns(self, message: Message, *, is_dead: bool) -> list[Concern]:
        concerns: list[Concern] = []
        version = read_version(message.body)

        def inspect_for(enums: EnumReading) -> Inspect:
            assert self._review is not None, "only then is it passed"
            is_command = is_written_by_command(message.queue, message.body)
            may_be_new = self._may_be_new(message)
            writer = TaskWriter(version, is_command, may_be_new, enums.namesakes, enums.mismatched)
            return self._review.inspect_task(writer, concerns)

        fit = self._fit
        signature = self._signatures.get(message.queue)
        review = self._review
        reviewing = None if review is None else inspect_for
        try:
            if signature is None:
                self._undeclared.check_classes_of_state(message.body, fit, reviewing)
            else:
                signature.read(message.body, fit.table, fit=fit, inspect_for=reviewing)
        except EarlierTypeError as error:
            is_fault = signature is not None or not self._may_read_both_shapes(message)
            concerns.append(Concern(f"{error}{'' if is_dead else _OR_RUN}", is_fault))
        except Exception as error:  # noqa: BLE001 - also of `for_tasks`; the text may have data
            misfit = f"the arguments do not fit it ({type(error).__name__})"
            cause = ""
            if review is not None and signature is not None:
                cause = review.explain_unreadable(version, signature.list_unrecorded(fit))
            if cause:
                concerns.append(Concern(f"{misfit}: mark the change. Or {cause}", is_fault=True))
            elif signature is not None and not is_dead:
                concerns.append(Concern(f"{misfit}: mark the change{_OR_RUN}", is_fault=True))
        return concerns

    def _may_be_new(self, message: Message) -> bool:
        """Return whether the release that is tried may have written a message."""
        assert self._review is not None, "the caller has checked it"
        if (version := read_version(message.body)) is not None:
            return version >= self._review.version
        if is_written_by_command(message.queue, message.body):
            return False
        paused_at_ms = self._review.paused_at_ns // 10**6
        return 0 < paused_at_ms <= message.since_ms  # new clients are deployed during the pause

    def _may_read_both_shapes(self, message: Message) -> bool:
        """Return whether a task that is unknown here could run a message."""
        if not self._may_lack_tasks:
            return False
        try:
            self._reading_both.check_classes_of_state(message.body, self._fit)
        except EarlierTypeError:
            return False
        return True

    def list_concerns(self) -> Iterator[Concern]:
        """Yield a sentence for each task and cause. It has none of the messages' values."""
        for (queue, concern, is_dead), numbers in self._numbers.items():
            count = len(numbers)
            noun = "dead letter" if is_dead else "message"
            waiting = f"a {noun} waits" if count == 1 else f"{count:,} {noun}s wait"
            example = f"{'' if count == 1 else 'such as '}number {min(numbers)}"
            task = queue.removeprefix(QUEUE_PREFIX)
            text = f"{waiting} for the task {task}, and {concern.text} ({example})"
            yield Concern(text, concern.is_fault)


def _take_anything(values: Any) -> None:
    """Stand for a task whose parameters are not known."""
