"""Warn of the changes under which a release cannot imitate the active one until its activation.

A *gap* is a kind of change that no switch covers. The declarations decide whether a program has
one. Where only a few uses of a class go wrong, a command or query must also name such a use.
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import Collection, Iterator
from decimal import Decimal
from enum import Enum
from functools import cached_property
from typing import Final, NamedTuple

import msgspec

from rafthttp.state.encoding.part_places import Place, type_tags
from rafthttp.state.marks.constructors import keeps_new_default
from rafthttp.state.marks.fit import Fit
from rafthttp.state.marks.mentions import READING_ALL, MentionSearch
from rafthttp.state.marks.part_conversion import stores_enum_values
from rafthttp.state.marks.pending_parts import find_all_parts
from rafthttp.state.marks.probing import ConverterProbe
from rafthttp.state.marks.pydantic_switches import find_validating_classes
from rafthttp.state.marks.retyping import Retyping
from rafthttp.state.marks.shapes import Shapes
from rafthttp.state.values.annotations.admission import INEXACT_TYPES
from rafthttp.state.values.annotations.declared import is_validated, pydantic_config
from rafthttp.state.values.annotations.kinds import changes_type
from rafthttp.state.values.annotations.marks import NO_MARKS
from rafthttp.state.values.annotations.search import flattened
from rafthttp.state.values.records import is_model

_DUMPING: Final = READING_ALL - {"getattr", "attrgetter"} | {"repr"}
_DUMPING_BY_PYDANTIC: Final = {"model_dump", "model_dump_json", "dump_python", "dump_json"}
_PARSING_BY_PYDANTIC: Final = {"validate_python", "validate_json", "model_validate"}
_PARSING_BY_MSGSPEC: Final = {"convert", "decode"}

_SWITCHED_ASSIGNMENT_SINCE: Final = (2, 12)
"""Before this version of pydantic, a dataclass validates an assignment past its switch."""

_ADVICE: Final = (
    "To be safe, set `oldest` to this release's `version`, and deploy it after"
    " `rafthttp release pause` with `--drain`"
)


class Gap(Enum):
    """What goes wrong until the activation. The reference has a row for each value."""

    SECOND_CLASS = "the state has the earlier class, and code that names the new one goes wrong"
    DUMPED_NAMES = "a dump has other names than in the active release"
    SENT_KEYS = "an old task or subscriber lacks that key in a dictionary from new code"
    WHOLE_NUMBER = "a whole number counts as the earlier unit, also if new code passes it"
    BOTH_TYPES = "a value that fits both types passes unconverted between old and new code"
    NO_CONVERTER = "a query builds or dumps the new type, and nothing converts the value"
    BY_MSGSPEC = "msgspec builds the new type or default"
    BY_ATTRS = "the converter or validator of attrs is that of the new type"
    BY_PYDANTIC = "pydantic builds or dumps the new type"


class _Finding(NamedTuple):
    """A gap, the part that has it, and the commands and queries that seem to meet it."""

    gap: Gap
    part: str
    methods: tuple[str, ...] = ()


def warn_of_gaps(fit: Fit, shapes: Shapes | None, *, has_earlier_dumps: bool) -> list[str]:
    """Return a warning for each gap of a program that runs commands before its activation."""
    search = _GapSearch(fit, shapes, has_earlier_dumps=has_earlier_dumps)
    parts: dict[tuple[Gap, tuple[str, ...]], set[str]] = {}
    for gap, part, methods in search.find_all():
        parts.setdefault((gap, methods), set()).add(part)
    warnings = []
    for (gap, methods), names in parts.items():
        where = f" Check {', '.join(methods)}." if methods else ""
        warnings.append(
            f"this release changes {', '.join(sorted(names))}. Until it is active, {gap.value}. So"
            f" a caller may get a wrong value, or copies may differ.{where} {_ADVICE}"
        )
    return warnings


class _GapSearch:
    def __init__(self, fit: Fit, shapes: Shapes | None, *, has_earlier_dumps: bool) -> None:
        self._fit = fit
        self._shapes = shapes
        self._has_earlier_dumps = has_earlier_dumps
        self._classes = fit.definition.types.classes

    def find_all(self) -> Iterator[_Finding]:
        if self._shapes is not None:
            for place in sorted(self._shapes.pending, key=str):
                yield from self._find_in_types(self._shapes, place)
        for kind, parts in find_all_parts(self._fit, self._shapes).items():
            known = self._classes[kind]
            for name, part in parts.items():
                label = f"{known.name}.{name} with {known.marks[name].was}"
                if keeps_new_default(kind, known, name, part.default):
                    is_struct = issubclass(kind, msgspec.Struct)
                    yield _Finding(Gap.BY_MSGSPEC if is_struct else Gap.BY_ATTRS, label)
                if part.is_retyped:
                    yield from self._find_in_libraries(kind, name, label)
                    yield from self._find_in_pydantic(kind, name, label)
        yield from self._find_in_names()

    def _find_in_types(self, shapes: Shapes, place: Place) -> Iterator[_Finding]:
        """Yield the gaps that lie in the two types of a field, an attribute or an argument."""
        part = shapes.finder.parts.get(place)
        if part is None or part.marks.is_removed or not changes_type(part.kind):
            return
        label = f"{str(place).lstrip('.')} with {part.marks.was}"
        names = self._fit.definition.whole_table.names
        present = type_tags(part.kind.shape(names))
        earlier = type_tags(part.kind.earlier.shape(names))
        new_classes = [kind.__name__ for kind, name in names.items() if name in present - earlier]
        if new_classes and not (earlier - present).isdisjoint(names.values()):
            yield _Finding(Gap.SECOND_CLASS, label, self._find_methods(new_classes))
        mark = part.marks.conversion
        has_other_unit = mark is not None and mark.convert is not float
        if has_other_unit and ".int" in earlier - present and ".float" in present:
            yield _Finding(Gap.WHOLE_NUMBER, label)
        by_value = isinstance(place.holder, type) and stores_enum_values(place.holder)
        retyping = Retyping.of(part.kind, takes_enum_values=by_value)
        if any(_fits_both_types(marked) for marked, _ in retyping.find_marked([])):
            yield _Finding(Gap.BOTH_TYPES, label)

    def _find_in_libraries(self, kind: type, name: str, label: str) -> Iterator[_Finding]:
        """Yield the ways in which msgspec and attrs give an attribute its new type."""
        if issubclass(kind, msgspec.Struct) and (
            methods := self._find_methods(_PARSING_BY_MSGSPEC)
        ):
            yield _Finding(Gap.BY_MSGSPEC, label, methods)
        for attribute in getattr(kind, "__attrs_attrs__", ()):
            if attribute.name == name and (attribute.converter or attribute.validator):
                yield _Finding(Gap.BY_ATTRS, label)

    def _find_in_pydantic(self, kind: type, name: str, label: str) -> Iterator[_Finding]:
        """Do the same for pydantic, which may also build and dump the objects of other classes."""
        checks_assignment = is_validated(kind) and pydantic_config(kind).get("validate_assignment")
        if checks_assignment and not is_model(kind) and _has_early_dataclasses():
            yield _Finding(Gap.BY_PYDANTIC, label)
        if issubclass(kind, dict) and _has_anonymous_dictionaries():
            yield _Finding(Gap.BY_PYDANTIC, label)
        if not self._has_earlier_dumps:
            is_recorded = self._fit.table.names.get(kind) in self._fit.active.classes
            uses = _DUMPING_BY_PYDANTIC | (set() if is_recorded else {kind.__name__})
            if methods := self._find_methods(uses, has_queries=False):
                yield _Finding(Gap.BY_PYDANTIC, label, methods)
        if self._classes[kind].marks[name].conversion is None:
            uses = _PARSING_BY_PYDANTIC | _DUMPING_BY_PYDANTIC
            uses |= {kind.__name__} if is_validated(kind) else set()
            uses |= {outer.__name__ for outer in find_validating_classes(kind)}
            uses |= {name} if checks_assignment else set()
            if methods := self._find_methods(uses, has_commands=False):
                yield _Finding(Gap.NO_CONVERTER, label, methods)

    def _find_in_names(self) -> Iterator[_Finding]:
        """Yield the gaps of attributes that are new, renamed or moved.

        A class that only queries name counts if it has an attribute of such a name.
        """
        fit = self._fit
        changed = {
            fit.table.classes[owner]: self._list_changed_names(owner)
            for owner in fit.parts.keys() & fit.active.classes.keys()
        }
        all_names = set[str]().union(*changed.values())
        for kind, known in self._classes.items():
            uses = _DUMPING | ({"dumps"} if known.form in ("dict", "tuple") else set())
            uses |= {"encode"} if issubclass(kind, msgspec.Struct) else set()
            for name in changed.get(kind, all_names & known.marks.keys()):
                label = f"{known.name}.{name}"
                if known.form == "dict" and known.marks[name] == NO_MARKS:
                    continue  # it lacks a new key until code gives it one
                if known.form == "dict" and name not in known.kind.required_keys:
                    yield _Finding(Gap.SENT_KEYS, label)
                if methods := self._find_methods(uses):
                    yield _Finding(Gap.DUMPED_NAMES, label, methods)

    def _list_changed_names(self, owner: str) -> set[str]:
        names = self._fit.parts[owner]
        renamed = {name for name, stored in names.matched.items() if names.called[stored] != name}
        return renamed.union(self._fit.added_parts(owner), self._fit.moving.get(owner, ()))

    def _find_methods(
        self, names: Collection[str], *, has_commands: bool = True, has_queries: bool = True
    ) -> tuple[str, ...]:
        """Return the labels of the active commands and the queries that have one of some names."""
        return tuple(
            method.label
            for name, method in self._fit.definition.methods.items()
            if (has_queries if method.is_query else has_commands)
            if not self._mentions.get(name, set()).isdisjoint(names)
        )

    @cached_property
    def _mentions(self) -> dict[str, set[str]]:
        definition = self._fit.definition
        search = MentionSearch([definition.machine, *self._classes])
        return {
            name: search.find_names(method.function)
            for name, method in definition.methods.items()
            if method.is_query or name in self._fit.active.commands
        }


def _fits_both_types(marked: Retyping) -> bool:
    """Return whether old and new code accept one value, and mean different things by it."""
    probe = ConverterProbe(marked)
    earlier, present = ([one.annotation for one in flattened([kind])] for kind in marked.kinds)
    if Decimal in earlier and int in present and probe.would_revalue(Decimal(1)):
        return True  # a task takes a whole number for a `Decimal`
    has_stand_in = any(wide in earlier and narrow in present for wide, narrow in INEXACT_TYPES)
    return has_stand_in or probe.can_skip_wrongly


def _has_early_dataclasses() -> bool:
    major, minor, *_ = sys.modules["pydantic"].VERSION.split(".")
    return (int(major), int(minor)) < _SWITCHED_ASSIGNMENT_SINCE


def _has_anonymous_dictionaries() -> bool:
    """Return whether the process has a pydantic whose schema of a `TypedDict` lacks the class."""
    schemas = sys.modules.get("pydantic_core.core_schema")
    return bool(schemas and "cls" not in inspect.signature(schemas.typed_dict_schema).parameters)
