"""`WriteCheck`: looks after each command for values that the active release does not have.

A value in a removed part would be lost at the next restart, so the command raises. A value of the
new type in a part that still has its earlier one would make copies differ, so it gets the earlier
type. That happens where pydantic converts what the old rule gives a model.

To read a large state after each command would take too long. In a large container, the check reads
the newest items and those that the command's arguments name. `member.releases.filled` searches all.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from itertools import islice
from typing import Any, Final

from rafthttp.state.marks.fit import Fit
from rafthttp.state.marks.removed import RemovedParts
from rafthttp.state.values.annotations.admission import ShapeCheck
from rafthttp.state.values.annotations.kinds import RetypedKind
from rafthttp.state.values.annotations.marks import in_earlier_type
from rafthttp.state.values.annotations.names import FIELDS
from rafthttp.state.values.library import keys_and_items

_ALL_ITEMS_MAX: Final = 64
"""A container with at most so many items is read whole."""
_NEWEST_ITEMS: Final = 8
_OBJECTS_MAX: Final = 500
"""The check reads at most so many objects and containers, which takes about a millisecond."""
_KEYS_MAX: Final = 32
"""So many values in the arguments are tried as keys and positions."""

_LACKING: Final = object()


class WriteCheck:
    """Checks the commands of one copy. It is false if the program has no marks that need it.

    Args:
        fit: of the program.
        removed: its removed parts.
        values: the fields of the copy.
    """

    def __init__(self, fit: Fit, removed: RemovedParts, values: dict[str, Any]) -> None:
        self._fit = fit
        self._removed = removed
        self._values = values
        self._earlier_fields = sorted(fit.earlier_types.get(FIELDS, ()))
        self._earlier_attributes = {
            kind: {name: fit.active_parts(fit.table.names[kind])[name] for name in sorted(names)}
            for kind, names in fit.by_class(fit.earlier_types).items()
            if not issubclass(kind, tuple)
        }
        self._search = fit.search_for({*removed.attributes, *self._earlier_attributes})
        fields = fit.definition.fields
        self._roots = {
            name: fields[name].kind
            for name in fit.fields
            if self._search.may_hold(fields[name].kind)
        }

    def __bool__(self) -> bool:
        return bool(self._roots or self._earlier_fields or self._removed.fields)

    def run(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """Run a command, and return its result.

        Raises:
            AttributeError: it has written to a removed part. That value is dropped.
        """
        try:
            result = function(*arguments)
        except Exception:
            self._check(arguments)
            raise
        if filled := self._check(arguments):
            raise AttributeError(
                f"a release has removed {' and '.join(filled)}, so what the command has written"
                " there is dropped. Its other changes stay. Write to a removed part only where"
                " self.entry.version is below the version of that release"
            )
        return result

    def _check(self, arguments: Iterable[Any]) -> list[str]:
        """Mend what a command has written, and return the removed parts that it has filled."""
        values = self._values
        filled = set(self._removed.find_filled_fields(values))
        for name in self._earlier_fields:
            field = self._fit.definition.fields[name]
            assert isinstance(field.kind, RetypedKind), "it has the mark"
            if name in values and not field.kind.earlier.accepts(values[name]):
                values[name] = in_earlier_type(field.marks, values[name])
        if self._roots:
            roots = [(kind, values.get(name)) for name, kind in self._roots.items()]
            choose = partial(_choose_items, self._find_keys(arguments))
            for kind, holder in self._search.find(roots, choose=choose, count_max=_OBJECTS_MAX):
                filled.update(self._removed.find_filled(self._search, kind, holder))
                if kind in self._earlier_attributes:
                    self._give_earlier_types(kind, holder)
        if filled:
            self._removed.drop(values)
        return sorted(filled)

    def _give_earlier_types(self, kind: type, holder: Any) -> None:
        fit = self._fit
        admits = ShapeCheck(fit.table, fit.active.classes).admits
        for name, field in self._earlier_attributes[kind].items():
            value = self._search.part_of(kind, holder, name, _LACKING)
            if value is not _LACKING and not admits(field.shape, value):
                marks = fit.definition.types.classes[kind].marks[name]
                self._search.set_part(kind, holder, name, in_earlier_type(marks, value))

    def _find_keys(self, arguments: Iterable[Any]) -> list[Any]:
        """Return the values in some arguments with which a command may have looked up an item."""
        table = self._fit.table
        keys: list[Any] = []
        waiting = list(arguments)
        for value in islice(waiting, _KEYS_MAX):
            if table.is_constant(value):
                keys.append(value)
            elif (record := table.record_of(type(value))) is not None:
                waiting += [record.get(value, name, None) for name in record.order]
            elif isinstance(value, list | tuple | dict):
                waiting += islice(value, _KEYS_MAX)
        return keys


def _choose_items(keys: list[Any], container: Any) -> Iterable[Any]:
    """Choose the items of a container that a command has probably changed (`ChooseItems`)."""
    own_keys, items = keys_and_items(container)
    choices: Any = items if own_keys is None else own_keys
    if len(container) <= _ALL_ITEMS_MAX:
        return list(reversed(choices))
    if own_keys is None:
        size = len(container)
        named = [container[key] for key in (0, *keys) if type(key) is int and -size <= key < size]
    else:
        named = [key for key in keys if key.__hash__ and dict.__contains__(container, key)]
    return [*named, *islice(reversed(choices), _NEWEST_ITEMS)]
