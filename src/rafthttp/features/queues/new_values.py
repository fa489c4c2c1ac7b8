"""Hold back the tasks and broadcasts that raft-http 0.13 cannot read, until no member runs it.

Only the writer knows the classes of a message, and only a member knows the active version. So such
a message has an operation of its own, which even a member of 0.13 refuses.
"""

from collections.abc import Collection
from typing import Any, Final

from msgspec.structs import astuple

from rafthttp.features.queues.calls import QueueCall
from rafthttp.features.queues.operations import Publish, PublishNewValues, Put, PutNewValues
from rafthttp.state.values.library import may_have_frozendict
from rafthttp.state.values.packing import pack, unpack

_NO_PARTS: Final = pack("v") + pack([])
"""The tree of a sentinel ends with these bytes."""


def guard_new_values(call: QueueCall[int], unread: Collection[str] = ()) -> QueueCall[int]:
    """Return the call of `enqueue` or `publish` with the operation that its values need.

    Args:
        call: has a plain `Put` or `Publish`.
        unread: the stored names of `ClassTable.unread_classes`, if the task's signature is known.
    """
    operation = call.operation
    assert isinstance(operation, Put | Publish), "the call has a message"
    if not _has_new_values(operation.body, unread):
        return call
    fields: tuple[Any, ...] = astuple(operation)
    if isinstance(operation, Publish):
        return call.with_operation(PublishNewValues(*fields))
    fields += ("",)  # no trace yet
    return call.with_operation(PutNewValues(*fields))


def _has_new_values(body: bytes, unread: Collection[str]) -> bool:
    if may_have_frozendict(body):
        return True
    if not unread and _NO_PARTS not in body:
        return False
    *_, parts = unpack(body)
    return any(
        name in unread or (not used and pack({"": name, "v": []}) in body)
        for name, used in parts.items()
    )
