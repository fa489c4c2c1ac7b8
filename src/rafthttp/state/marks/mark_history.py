"""`MarkHistory`: which release has brought a mark with `convert`, and what came before it."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from rafthttp.state.encoding.part_places import Place
from rafthttp.state.marks.fit import Fit
from rafthttp.state.values.annotations.marks import Marks, Removed, Was


class Change(NamedTuple):
    """What the cluster has recorded of one change of a part.

    Attributes:
        version: of the release that brings its mark.
        is_pending: whether that release is not active yet.
        previous_version: of the release that has changed the part before, or 0 if none has. If the
            cluster has not recorded which, it is the active version. Only a pending change has it.
        revalued_version: of the last release whose converter has given the part unequal values, or
            0. Only a pending change has it.
    """

    version: int
    is_pending: bool
    previous_version: int = 0
    revalued_version: int = 0


class _MarkedPart(NamedTuple):
    owner: str
    stored_name: str
    marks: Marks
    change: Change


class MarkHistory:
    """Follows the active description for the marks of one program.

    The cluster has no record of a task's parameters, or of a class that only tasks use. Such a part
    counts as changed together with the recorded parts that have the same converter.
    """

    def __init__(self, fit: Fit) -> None:
        self._parts: dict[Place, _MarkedPart] = {}
        converted = fit.describe().converted
        for owner in converted.keys() & fit.parts.keys():
            holder = fit.table.classes[owner] if owner in fit.active.classes else owner
            for name, stored_name in fit.parts[owner].matched.items():
                if stored_name in converted[owner]:
                    change = Change(converted[owner][stored_name], is_pending=False)
                    if name in fit.converting[owner]:
                        change = _describe_pending(fit, owner, stored_name)
                    marks = fit.marks_of(owner)[name]
                    self._parts[Place(holder, name)] = _MarkedPart(
                        owner, stored_name, marks, change
                    )

    def find_change(self, place: Place, marks: Marks) -> Change | None:
        """Return the change that a part's marks stand for, or None if that is not known."""
        own = self._parts.get(place)
        if own is not None and own.marks is marks:  # a task's parameter may have a field's name
            return own.change
        changes = [part.change for part in self._list_related(marks)]
        if len({change.version for change in changes}) != 1:
            return None
        return changes[0]._replace(
            previous_version=max(change.previous_version for change in changes),
            revalued_version=max(change.revalued_version for change in changes),
        )

    def list_changed_again(self) -> Iterator[tuple[Place, Change]]:
        """Yield the parts with a pending change that a release has changed before."""
        for place, part in self._parts.items():
            if part.change.previous_version:
                yield place, part.change

    def list_pending(self, marks: Marks) -> list[tuple[str, str]]:
        """Return the owners and stored names of the parts that await one of these converters."""
        related = self._list_related(marks)
        return [(part.owner, part.stored_name) for part in related if part.change.is_pending]

    def _list_related(self, marks: Marks) -> Iterator[_MarkedPart]:
        for part in self._parts.values():
            if any(
                _are_alike(mark, other)
                for mark in _list_deciding(marks)
                for other in _list_deciding(part.marks)
            ):
                yield part


def _describe_pending(fit: Fit, owner: str, stored_name: str) -> Change:
    active = fit.active
    previous_version = active.converted.get(owner, {}).get(stored_name, 0)
    records = (active.retyped, active.reshaped)
    if not previous_version and any(stored_name in record.get(owner, ()) for record in records):
        previous_version = active.version
    revalued_version = active.revalued.get(owner, {}).get(stored_name, 0)
    return Change(fit.describe().version, True, previous_version, revalued_version)


def _list_deciding(marks: Marks) -> tuple[Was | Removed, ...]:
    """Return the converters of a part's last change. Beside `Removed`, a `Was` is of an earlier."""
    if marks.is_removed:
        return () if marks.conversion is None else (marks.conversion,)
    return marks.converters


def _are_alike(mark: Was | Removed, other: Was | Removed) -> bool:
    if isinstance(mark, Was) and isinstance(other, Was):
        return bool(mark.convert == other.convert and mark.earlier_type == other.earlier_type)
    return type(mark) is type(other) and bool(mark.convert == other.convert)
