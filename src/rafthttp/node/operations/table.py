"""The table from the operation of a forwarded request to the function that answers it.

`Handler` has checked that the sender may use the operation (`http/incoming/admission.py`).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Protocol

from rafthttp.http.incoming.handler import ForwardHandler, ForwardRequest, ForwardResponse
from rafthttp.http.streams.call_frames import RECEIPT
from rafthttp.node.agreement import STATE, Agreement, answer_state_request
from rafthttp.node.forwarding.format import APPLY, READ_INDEX
from rafthttp.node.given_state import TypedState
from rafthttp.node.monitoring.poll import REPORT
from rafthttp.node.operations import administrators, members
from rafthttp.node.operations.backups import Backups
from rafthttp.node.operations.client_format import CALL
from rafthttp.node.operations.clients import CalledNode, ClientEndpoint


class AnsweringNode(administrators.AdministeredNode, CalledNode, Protocol):
    """What the operations need of a `Node`."""


def operation_table(
    node: AnsweringNode,
    parts: Callable[[], members.AnsweringParts],
    backups: Backups,
    typed: TypedState | None,
    agreement: Callable[[], Agreement | None],
) -> ForwardHandler:
    """Return the function that answers all forwarded requests, for one run of a node.

    Args:
        node: the node.
        parts: returns its parts, or raises `ShutdownError` while it starts or stops.
        backups: answers requests for its snapshots.
        typed: None with an `FSM`. Such a node does not know the operations `call` and `state`.
        agreement: returns None while the node starts or stops.
    """
    table: dict[str, ForwardHandler] = {
        APPLY: partial(members.answer, members.apply, parts),
        READ_INDEX: partial(members.answer, members.read_index, parts),
        RECEIPT: partial(members.answer, members.take_receipt, parts),
        REPORT: partial(members.answer, members.report, parts),
        "leave": partial(administrators.answer, administrators.leave, node),
        "overview": partial(administrators.answer, administrators.overview, node),
        "transfer": partial(administrators.answer, administrators.transfer, node),
        "snapshot": backups.answer,
        "backup": backups.answer,
        "backup.read": backups.answer,
    }
    if typed is not None:
        table[CALL] = ClientEndpoint(node, typed.fsm, typed.calls).answer
        table[STATE] = partial(answer_state_request, typed.fsm, agreement)
    unknown = partial(members.answer, members.refuse_unknown, parts)

    def answer(request: ForwardRequest) -> Awaitable[ForwardResponse]:
        return table.get(request.op, unknown)(request)

    return answer
