"""How messages wait for a release that knows their task.

A consumer refuses a message with a label, and then gets no message with that label for a while.
Other consumers still do. If a label is the beginning of a body, it stands for all messages that
begin so. One refusal then sets aside any number of them.

These rules are part of the stored format, from `records.ENDINGS_SINCE` on.
"""

from __future__ import annotations

from typing import Final

from rafthttp.features.queues.records import Message, Queue

_LABELS_MAX: Final = 100
"""Each hand-out looks at all labels of its queue. Further messages share `_OTHER_LABEL`."""
_OTHER_LABEL: Final = b"\0other"


def label_refused(queue: Queue, message: Message, label: bytes, now_ns: int) -> None:
    """Give a refused message its label.

    It keeps one that some consumer refuses. Otherwise two releases with different errors would
    pass it to and fro.
    """
    if message.label in queue.refusals:
        return
    known_labels = {*queue.refusals, *(lane_label for lane_label, _ in queue.side_lanes)}
    if label not in known_labels and len(known_labels) >= _LABELS_MAX:
        label = _OTHER_LABEL
    message.label = label
    message.refused_ns = message.refused_ns or now_ns


def label_by_body(queue: Queue, message: Message, now_ns: int) -> None:
    """Give a message the refused label with which its body begins, if there is one."""
    if message.measure is not None:  # the bytes of its body may differ between the copies
        return
    for label in queue.refusals:
        if message.body.startswith(label):
            message.label = label
            message.refused_ns = now_ns
            return


def add_refusal(queue: Queue, label: bytes, owner: str, now_ns: int, pause_ns: int) -> None:
    """Hand a consumer no message with a label during a pause, which includes its last moment."""
    queue.refusals.setdefault(label, {})[owner] = (now_ns, now_ns + pause_ns)


def is_refused(queue: Queue, label: bytes, owner: str, now_ns: int) -> bool:
    """Return whether a consumer refuses a label now. A clock that was set back ends the pause."""
    pause = queue.refusals.get(label, {}).get(owner)
    if pause is None:
        return False
    since_ns, until_ns = pause
    return since_ns <= now_ns <= until_ns


def forget_refusals(queue: Queue, owner: str) -> None:
    """Remove the refusals of a consumer that no longer wants the queue."""
    for label, owners in list(queue.refusals.items()):
        owners.pop(owner, None)
        if not owners:
            del queue.refusals[label]
