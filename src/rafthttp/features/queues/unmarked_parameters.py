"""`UnmarkedParameters`: warns of a task's parameter that seems to lack the state's `Was`.

The check of arguments turns 450 into `Decimal(450)`. That is wrong for cents, but right for an
unrelated number, and a message does not say which it has. So nothing is refused.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import Any, Final

from rafthttp.state.encoding.methods import Method
from rafthttp.state.encoding.part_places import PlaceFinder, type_tags
from rafthttp.state.marks.fit import Fit
from rafthttp.state.values.annotations.admission import ShapeCheck
from rafthttp.state.values.annotations.kinds import RetypedKind

_log: Final = logging.getLogger("rafthttp.queues")


class UnmarkedParameters:
    """Watches the parameters that have the new type of a `Was`. It is false if there are none."""

    def __init__(self, method: Method, fit: Fit | None) -> None:
        self._method = method
        new_types = set() if fit is None else _find_new_types(fit)
        shapes = {
            name: argument.kind.shape(method.table.names)
            for name, argument in method.arguments.items()
            if new_types and argument.marks.was is None
        }
        self._watched = {
            name: shape for name, shape in shapes.items() if new_types & type_tags(shape)
        }

    def __bool__(self) -> bool:
        return bool(self._watched)

    def warn(self, arguments: Mapping[str, Any]) -> None:
        """Warn once of each parameter that gets a value of another type than its own."""
        for name, shape in list(self._watched.items()):
            value = arguments.get(name)
            if value is None or ShapeCheck(self._method.table, {}).admits_exactly(shape, value):
                continue
            self._watched.pop(name, None)
            _log.warning(
                "%s gets a value of another type in its parameter %s, and no converter runs. If"
                " that value is from before a change of type, give the parameter the same Was as"
                " the state",
                self._method.label,
                name,
            )


def _find_new_types(fit: Fit) -> set[str]:
    """Return the names of the types that the marks `Was` of a state machine bring in."""
    names = fit.definition.whole_table.names
    new_types: set[str] = set()
    for part in PlaceFinder(fit.definition).parts.values():
        if isinstance(part.kind, RetypedKind):
            earlier_types = type_tags(part.kind.earlier.shape(names))
            new_types |= type_tags(part.kind.shape(names)) - earlier_types
    return new_types
