"""`Review`: the part of a trial that looks for values which a release would misread.

Only its type shows whether a value is converted. That goes wrong in two ways:

1. A value has the earlier type and the new one, so the converter skips it.
2. A task has waited through an earlier change, so the converter gets a type from before that.

Programs may rely on either. So the trial fails only where the result is certainly wrong, and
otherwise warns (ADR 28). The sentences have no data of the state.
"""

from __future__ import annotations

import decimal
from collections.abc import Iterable, Iterator, Mapping
from enum import Enum
from functools import cache, partial
from typing import Any, Final, NamedTuple

from rafthttp.state.encoding.part_places import Place
from rafthttp.state.encoding.schema import TrialFindings
from rafthttp.state.marks.conversions import Inspect
from rafthttp.state.marks.fit import Fit
from rafthttp.state.marks.mark_history import Change, MarkHistory
from rafthttp.state.marks.part_conversion import stores_enum_values
from rafthttp.state.marks.probing import ConverterProbe, find_parameter_type
from rafthttp.state.marks.retyping import Retyping
from rafthttp.state.values.annotations.marks import Marks, Was
from rafthttp.state.values.annotations.names import FIELDS
from rafthttp.state.values.packing import SCALARS

_WARNINGS_MAX: Final = 20
"""The activation has the warnings, and a cluster may have thousands of tasks."""

_SKIPPED: Final = (
    "that has both the earlier and the new type. It looks converted, although convert= would change"
    ' it. Give the part a new name, as for a new unit: Removed(into="NEW_NAME", convert=...)'
)
_TOO_OLD: Final = (
    "that lacks the type in its mark, and may be from before an earlier change. Wait until such"
    " tasks have run, or declare both earlier types, as in Was(int | Decimal, convert=...), and"
    " convert the earliest, too"
)


class Concern(NamedTuple):
    """One sentence of a review, and whether the trial fails by it."""

    text: str
    is_fault: bool = False


class Origin(NamedTuple):
    """What is known of the writer of a waiting task.

    Attributes:
        version: of its release, if the task has recorded that.
        may_be_new: whether it may have had the release that is tried.
        namesakes: for each enum that it may have meant another one by, that earlier enum.
    """

    version: int | None
    may_be_new: bool
    namesakes: Mapping[type, type[Enum]]


class Review:
    """Collects the concerns of one trial.

    Args:
        fit: of the release, before its activation.
        paused_at_ns: when an operator's pause began, or 0.

    Attributes:
        version: of the release.
        concerns: all so far. The features add those of their messages.
    """

    def __init__(self, fit: Fit, paused_at_ns: int) -> None:
        self._fit = fit
        self.paused_at_ns = paused_at_ns
        self.version = fit.describe().version
        self.concerns: list[Concern] = []
        self._history = MarkHistory(fit)
        machine: Any = fit.definition.machine
        self._has_only_old_values = machine.oldest > fit.active.version and not fit.migrations
        """Whether no new code has run, and no migration takes the place of a converter."""
        self._find_change = cache(self._history.find_change)
        self._probe = cache(ConverterProbe)
        self._find_parameter_type = cache(lambda mark: find_parameter_type(mark.convert))
        self._skipping_marks: set[Was | None] = set()
        """A concern says of each that it skips a value."""
        self._revaluing: set[Marks] = set()

    def check_state(self, values: dict[str, Any]) -> None:
        """Look at the fields of the state machine, before its migrations."""
        fit = self._fit
        fit.conversions(fit.converting).inspect(
            FIELDS, fit.definition.fields, values, self._check_stored
        )

    def _check_stored(
        self, place: Place, marks: Marks, retyping: Retyping, values: list[Any]
    ) -> None:
        if marks.is_removed:
            return
        for marked, items in retyping.find_marked(values):
            distinct = _without_repetitions(items)
            self._note_results(marks, marked, distinct)
            if skipped := list(filter(self._probe(marked).is_wrongly_skipped, distinct)):
                name = f"{self._fit.definition.name}{place}" if place.holder == FIELDS else place
                is_fault = self._is_certainly_wrong(marked, skipped)
                self._skipping_marks.add(marked.mark)
                self.concerns.append(Concern(f"{name} has a stored value {_SKIPPED}", is_fault))

    def inspect_task(self, origin: Origin, concerns: list[Concern]) -> Inspect:
        """Return what looks at the arguments of one task, and adds to a list of its concerns."""
        return partial(self._check_waiting, origin, concerns)

    def _check_waiting(
        self,
        origin: Origin,
        concerns: list[Concern],
        place: Place,
        marks: Marks,
        retyping: Retyping,
        values: list[Any],
    ) -> None:
        change = self._find_change(place, marks)
        if marks.conversion is None or (change is not None and not change.is_pending):
            return
        name = str(place).lstrip(".")
        if marks.is_removed:
            marked_values = [(retyping, values)]
        else:
            marked_values = list(retyping.find_marked(values))
        for marked, items in marked_values:
            concerns += [
                Concern(f"{name} has a value {_TOO_OLD}", is_fault)
                for is_fault in self._judge_ages(origin, change, marks, marked, items)
            ]
            if marks.is_removed or origin.version == self.version:
                continue
            self._note_results(marks, marked, items)
            if skipped := [item for item in items if self._is_skipped(origin, marked, item)]:
                is_old = change is not None and not origin.may_be_new
                is_fault = is_old and self._is_certainly_wrong(marked, skipped)
                self._skipping_marks.add(marked.mark)
                concerns.append(Concern(f"{name} has a value {_SKIPPED}", is_fault))

    def _is_skipped(self, origin: Origin, marked: Retyping, value: Any) -> bool:
        """Return whether a task's value looks converted, but may have had another meaning."""
        probe = self._probe(marked)
        earlier_enum = origin.namesakes.get(type(value))
        if earlier_enum is None:
            return probe.is_wrongly_skipped(value)
        members = (member for member in earlier_enum if member.value == value.value)
        return any(probe.would_differ(member, value) for member in members)

    def _is_certainly_wrong(self, marked: Retyping, skipped: list[Any]) -> bool:
        is_listed = any(value is not None for value in skipped)
        return is_listed and self._has_only_old_values and self._probe(marked).maps_each_value

    def _judge_ages(
        self,
        origin: Origin,
        change: Change | None,
        marks: Marks,
        marked: Retyping,
        values: list[Any],
    ) -> Iterator[bool]:
        """Yield for each value that may be from before an earlier change whether it is a fault."""
        if change is not None and not change.previous_version:
            return
        earlier, _ = marked.kinds
        for value in values:
            if value is None or marked.has_type(earlier, value, is_exact=True):
                continue
            if not marked.is_present(value):
                mark = marked.mark or marks.conversion
                yield self._is_excluded(origin, change, mark, marked, value)
            elif not marks.is_removed and _may_precede(origin, change):
                yield False  # the part has gone back to a type that it once had

    def _is_excluded(
        self, origin: Origin, change: Change | None, mark: Any, marked: Retyping, value: Any
    ) -> bool:
        """Return whether a value has missed a real conversion, and its converter says so."""
        if change is None or origin.version is None or origin.version >= change.revalued_version:
            return False
        declared = self._find_parameter_type(mark)
        return declared is not None and not marked.has_type(declared, value, is_exact=False)

    def _note_results(self, marks: Marks, marked: Retyping, values: list[Any]) -> None:
        """Note whether a converter changes more than the type, for the trials of later releases."""
        if marks not in self._revaluing:
            converted = (value for value in values if not marked.is_present(value))
            if any(map(self._probe(marked).would_change, converted)):
                self._revaluing.add(marks)

    def check_marks(self) -> None:
        """Warn of the other marks that can skip a value, as in a result or a broadcast."""
        fit = self._fit
        places: dict[Was | None, list[str]] = {}
        with decimal.localcontext(fit.decimals.context()):
            for owner, name, marked in self._list_pending_types():
                if marked.mark not in self._skipping_marks and self._probe(marked).can_skip_wrongly:
                    places.setdefault(marked.mark, []).append(fit.name_part(owner, name))
        for names in places.values():
            self.concerns.append(Concern(f"{' and '.join(names)} can have a value {_SKIPPED}"))

    def _list_pending_types(self) -> Iterator[tuple[str, str, Retyping]]:
        fit = self._fit
        for owner, names in fit.converting.items():
            by_value = owner in fit.active.classes and stores_enum_values(fit.table.classes[owner])
            for name in sorted(names):
                if not fit.marks_of(owner)[name].is_removed:
                    retyping = Retyping.of(fit.kind_of(owner, name), takes_enum_values=by_value)
                    yield from ((owner, name, marked) for marked, _ in retyping.find_marked([]))

    def list_faults(self) -> list[str]:
        """Return the concerns by which the trial fails."""
        return _without_repetitions(text for text, is_fault in self.concerns if is_fault)

    def conclude(self) -> TrialFindings:
        """Return what the activation records."""
        faults = self.list_faults()
        warnings = _without_repetitions(text for text, _ in self.concerns if text not in faults)
        if len(warnings) > _WARNINGS_MAX:
            warnings[_WARNINGS_MAX:] = [f"{len(warnings) - _WARNINGS_MAX:,} more are left out"]
        revalued = {part for marks in self._revaluing for part in self._history.list_pending(marks)}
        return TrialFindings(tuple(warnings), tuple(sorted(revalued)))


def _may_precede(origin: Origin, change: Change | None) -> bool:
    """Return whether a task may be from before the change that a part had before this one."""
    if change is None:
        return False
    return origin.version is None or origin.version < change.previous_version


def _without_repetitions(values: Iterable[Any]) -> list[Any]:
    """Return values in their order, and each scalar only once."""
    distinct = {
        (type(value), value) if type(value) in SCALARS else id(value): value for value in values
    }
    return list(distinct.values())
