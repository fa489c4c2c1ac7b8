"""Find the waiting tasks that a release could not run, for its trial."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from rafthttp.features.queues.arguments import QUEUE_PREFIX, TaskSignature
from rafthttp.features.queues.earlier_arguments import EarlierTypeError
from rafthttp.features.queues.records import Message
from rafthttp.state.marks.fit import Fit


def find_unfit_tasks(
    messages: Iterable[Message], signatures: Mapping[str, TaskSignature], fit: Fit
) -> Iterator[str]:
    """Yield a sentence for each task with messages that do not fit. It has none of their values.

    Args:
        messages: that wait, are delayed or run.
        signatures: of the tasks that this process declares, by their queues. In the messages of
            any other task, only the classes of the state are checked.
        fit: of the state machine, with the release active.
    """
    undeclared = TaskSignature("undeclared", _take_anything)
    counts = Counter[tuple[str, str]]()
    for message in messages:
        if not message.queue.startswith(QUEUE_PREFIX):
            continue
        signature = signatures.get(message.queue)
        try:
            if signature is None:
                undeclared.check_classes_of_state(message.body, fit)
            else:
                signature.read(message.body, fit.table, fit=fit)
        except EarlierTypeError as error:
            counts[message.queue, str(error)] += 1
        except Exception as error:  # noqa: BLE001 - also of `for_tasks`; the text may have data
            if signature is not None:
                cause = f"the arguments do not fit it ({type(error).__name__}): mark the change"
                counts[message.queue, cause] += 1
    for (queue, cause), count in counts.items():
        waiting = "a message waits" if count == 1 else f"{count:,} messages wait"
        yield (
            f"{waiting} for the task {queue.removeprefix(QUEUE_PREFIX)}, and {cause}. Or first let"
            " the earlier release run such messages"
        )


def _take_anything(values: Any) -> None:
    """Stand for a task whose parameters are not known."""
