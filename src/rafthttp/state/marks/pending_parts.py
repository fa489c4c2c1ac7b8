"""Find the attributes whose mark `Was` is not active yet, for commands and for queries."""

from __future__ import annotations

import copy
from contextlib import suppress
from typing import Any, TypeAlias

from rafthttp.state.encoding.part_places import Place
from rafthttp.state.marks.earlier_schemas import EarlierPart
from rafthttp.state.marks.fit import Fit
from rafthttp.state.marks.part_conversion import stores_enum_values
from rafthttp.state.marks.retyping import Retyping
from rafthttp.state.marks.shapes import Shapes
from rafthttp.state.values.annotations.declared import NO_DEFAULT
from rafthttp.state.values.annotations.descriptions import Typed
from rafthttp.state.values.annotations.earlier import (
    earlier_annotation,
    names_default,
    possible_defaults,
)
from rafthttp.state.values.annotations.kinds import changes_type
from rafthttp.state.values.annotations.marks import Was

PartsByClass: TypeAlias = dict[type, dict[str, EarlierPart]]


def find_described_parts(fit: Fit) -> PartsByClass:
    """Return the earlier parts of each class that fields and commands name."""
    parts: PartsByClass = {kind: {} for kind in fit.table.names}
    for owner in fit.earlier_defaults.keys() & fit.active.classes.keys():
        kind = fit.table.classes[owner]
        for name, default in sorted(fit.earlier_defaults[owner].items()):
            annotation = earlier_annotation(fit.kind_of(owner, name).annotation)
            is_retyped = name in fit.earlier_types.get(owner, ())
            parts[kind][name] = EarlierPart(annotation, default, is_retyped)
    return parts


def find_all_parts(fit: Fit, shapes: Shapes | None) -> PartsByClass:
    """Add the classes that only queries name, of which the cluster has no record.

    Such a part is still the earlier one if results convert it, or if it shares a pending mark.
    """
    parts = find_described_parts(fit)
    pending_places = frozenset[Place]() if shapes is None else shapes.pending
    pending_marks = [
        (name, fit.marks_of(owner)[name].was)
        for owner, names in fit.earlier_defaults.items()
        for name in names
    ]
    for kind, known in fit.definition.types.classes.items():
        if fit.table.names.get(kind) in fit.active.classes:
            continue
        for name, marks in known.marks.items():
            part = Typed(known.kind.fields[name], known.defaults.get(name, NO_DEFAULT), marks)
            if marks.was is None or marks.is_removed:
                continue
            if marks.conversion is not None:
                is_pending = Place(kind, name) in pending_places
            else:
                is_pending = any(_is_same_mark(name, marks.was, *other) for other in pending_marks)
            if is_pending and (changes_type(part.kind) or names_default(part)):
                annotation = earlier_annotation(part.kind.annotation)
                default = _infer_default(kind, part)
                earlier = EarlierPart(annotation, default, changes_type(part.kind))
                parts.setdefault(kind, {})[name] = earlier
    return parts


def _infer_default(kind: type, part: Typed) -> Any:
    """Return the earlier default of a part, which no record of the cluster can confirm."""
    likeliest = possible_defaults(part)[0]
    if names_default(part) or part.default is NO_DEFAULT:
        return likeliest
    retyping = Retyping.of(part.kind, takes_enum_values=stores_enum_values(kind))
    earlier, _ = retyping.kinds
    if not retyping.has_type(earlier, likeliest, is_exact=False):
        with suppress(Exception):  # `back` need not be written for this value
            return retyping.to_earlier(copy.deepcopy(part.default), {})
    return likeliest


def _is_same_mark(name: str, mark: Was, other_name: str, other: Was | None) -> bool:
    """Return whether two parts have a mark from one alias or base class, or spell it alike."""
    is_alike = other is not None and name == other_name and mark.earlier_type == other.earlier_type
    return mark is other or is_alike


def adapt_to_queries(fit: Fit, parts: PartsByClass) -> PartsByClass:
    """Return the parts as queries build them, which may also give a value the new type.

    Without a converter, the query itself must serve new callers. So that part keeps its new type.
    """
    adapted: PartsByClass = {kind: {} for kind in parts}
    for kind, own in parts.items():
        for name, part in own.items():
            known = fit.definition.types.classes[kind]
            if not part.is_retyped:
                adapted[kind][name] = part
            elif known.marks[name].conversion is not None:
                retyping = Retyping.of(
                    known.kind.fields[name], takes_enum_values=stores_enum_values(kind)
                )
                adapted[kind][name] = part._replace(is_earlier=retyping.is_earlier)
    return adapted
