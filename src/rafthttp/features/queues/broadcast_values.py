"""The value of a broadcast as the body of a message, which has the form of a task's arguments."""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import lru_cache
from typing import Any, Final

from rafthttp.features.queues.arguments import (
    TaskSignature,
    collect_types,
    write_body,
    write_with_classes,
)
from rafthttp.state.encoding.context import DecimalSettings
from rafthttp.state.marks.conversions import Conversions, ShapeError
from rafthttp.state.marks.retyping import NO_BACK
from rafthttp.state.values.annotations.descriptions import Typed
from rafthttp.state.values.annotations.nested_kinds import AnyKind

_log: Final = logging.getLogger("rafthttp.node")


def write_broadcast(value: object) -> bytes:
    """Do the same as `write_body`. A moved value also gets its old place, for old subscribers."""
    body, classes = write_with_classes([value], {})
    if conversions := _build_moves_back(classes):
        try:
            filled = conversions.to_earlier("", {"value": Typed(AnyKind())}, {"value": value})
        except ShapeError as error:  # new subscribers must get a value that has no way back
            _warn_of_old_subscribers(str(error))
        else:
            return write_body([filled["value"]], {})
    return body


@lru_cache(maxsize=256)
def _warn_of_old_subscribers(cause: str) -> None:
    _log.warning(
        "subscribers with the earlier release do not get the moved values of a broadcast: %s", cause
    )


@lru_cache(maxsize=256)
def _build_moves_back(classes: tuple[type, ...]) -> Conversions:
    types = collect_types(classes)
    places: dict[type, list[str]] = {}
    for kind, known in types.classes.items():
        for name, marks in known.marks.items():
            if marks.is_removed and marks.conversion and marks.conversion.back:
                places.setdefault(kind, []).append(name)
            elif marks.is_removed and marks.conversion:
                _warn_of_old_subscribers(f"{known.name}.{name} {NO_BACK}")
            elif marks.earlier_names and known.form == "object" and name in known.defaults:
                _warn_of_old_subscribers(f"{known.name}.{name} is renamed, so they get its default")
    return Conversions([types], places, None, keeps_filled=True)


@lru_cache(maxsize=256)
def build_value_reader(kind: Any) -> Callable[..., Any]:
    """Return a function that decodes a broadcast's body as a `kind`, or raises `TypeError`."""

    # A broadcast is read like the only argument of a task. Errors name this function.
    def subscribe(value: Any) -> None: ...

    subscribe.__annotations__ = {"value": kind}
    signature = TaskSignature("subscribe", subscribe, is_subscriber=True)
    table = signature.method.table

    def read(body: bytes, decimals: DecimalSettings | None = None) -> Any:
        return signature.read(body, table, is_strict=False, decimals=decimals)[0]

    return read
