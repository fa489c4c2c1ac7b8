"""Find the marked parts that the data lack, because they have skipped the release that added them.

A mark does not say in which version it was written. Where the result depends on that, the data are
refused. `replica.earlier_parts` gives all others the values that each release would have left.
"""

from __future__ import annotations

import copy
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from rafthttp.state.marks.fit import Fit
from rafthttp.state.values.annotations.descriptions import Typed, typed_fields
from rafthttp.state.values.annotations.earlier import names_default
from rafthttp.state.values.annotations.names import FIELDS


class StatePart(NamedTuple):
    """A field or an attribute.

    Attributes:
        owner: `FIELDS`, or the stored name of its class.
        kind: that class, or None for a field.
        name: in this program.
        typed: its type, default and marks.
        place: its name for people.
    """

    owner: str
    kind: Any
    name: str
    typed: Typed
    place: str


def list_marked_parts(fit: Fit) -> Iterator[StatePart]:
    """Yield the fields and attributes that have `Was`, or `Removed` with `convert=`."""
    definition = fit.definition
    owners: list[tuple[str, Any, Mapping[str, Typed]]] = [(FIELDS, None, definition.fields)]
    for kind, owner in fit.table.names.items():
        owners.append((owner, kind, typed_fields(definition.types, kind, fit.table)))
    for owner, kind, parts in owners:
        called = definition.name if kind is None else kind.__name__
        for name, typed in parts.items():
            if typed.marks.was is not None or typed.marks.conversion is not None:
                yield StatePart(owner, kind, name, typed, f"{called}.{name}")


def is_active(fit: Fit, owner: str, name: str) -> bool:
    """Return whether the active release has a part."""
    return owner in fit.parts and name in fit.parts[owner].matched


def find_skipped(fit: Fit) -> list[StatePart]:
    """Return the parts whose marks tell of a release that these data have never had."""
    # A new part may share an alias, and so its mark, with a part that has changed long ago.
    done = [
        fit.marks_of(owner)[name].was
        for owner, names in fit.parts.items()
        for name in names.matched
        if name not in fit.earlier_defaults.get(owner, ())
    ]
    skipped = []
    for part in list_marked_parts(fit):
        marks = part.typed.marks
        if marks.is_removed:
            targets = getattr(marks.conversion, "into", ())
            is_done = all(is_active(fit, part.owner, name) for name in targets)
        else:
            is_done = marks.was in done
        if not is_done and not is_active(fit, part.owner, part.name):
            skipped.append(part)
    return skipped


def find_skip_faults(fit: Fit, version: int) -> list[str]:
    """Say for which parts a program with this version cannot make up for the skipped releases."""
    faults = []
    for part in find_skipped(fit):
        marks = part.typed.marks
        if fit.migrations:
            is_unclear = marks.is_removed or version > fit.active.version + 1
        else:  # the activation runs no converter without a trial
            is_stored = part.owner in fit.parts
            is_unclear = is_stored and not fit.needs_trial and _converts_to_other_default(part)
        if marks.conversion is not None and is_unclear:
            faults.append(
                f"the data lack {part.place}, which has a mark with convert=: first open them with"
                " the release before that mark. If the part is new, give it no mark"
            )
    return faults


def _converts_to_other_default(part: StatePart) -> bool:
    """Return whether the default that a `Was` names does not become the present one."""
    was = part.typed.marks.was
    if was is None or was.convert is None or not names_default(part.typed):
        return False
    try:
        return bool(was.convert(copy.deepcopy(was.default)) != part.typed.default)
    except Exception:  # noqa: BLE001 - the trial of the release with the mark reports it
        return True
