"""`Review`: the part of a trial that looks for values which a release would misread.

Only its type shows whether a value is converted. That goes wrong in two ways:

1. A value has the earlier type and the new one, so the converter skips it.
2. A task has waited through an earlier change, so the converter gets a type from before that.

Programs may rely on either. So the trial fails only where the result is certainly wrong, and
otherwise warns (ADR 28). The sentences have no data of the state.
"""

from __future__ import annotations

import decimal
from collections.abc import Collection, Iterable, Iterator, Mapping
from enum import Enum
from functools import cache, partial
from typing import Any, Final, NamedTuple, TypeAlias

from rafthttp.state.encoding.part_places import Place
from rafthttp.state.encoding.schema import TrialFindings
from rafthttp.state.marks.conversions import Inspect
from rafthttp.state.marks.fit import Fit
from rafthttp.state.marks.idle_marks import list_marked_types
from rafthttp.state.marks.mark_history import Change, MarkHistory
from rafthttp.state.marks.moves import find_forgotten_converters
from rafthttp.state.marks.probing import ConverterProbe, find_parameter_type
from rafthttp.state.marks.retyping import Retyping
from rafthttp.state.values.annotations.marks import Marks, Removed, Was
from rafthttp.state.values.annotations.names import FIELDS
from rafthttp.state.values.packing import SCALARS

_WARNINGS_MAX: Final = 20
"""The activation has the warnings, and a cluster may have thousands of tasks."""

SKIPPED: Final = (
    "that has both the earlier and the new type. It looks converted, although convert= would change"
    ' it. Give the part a new name, as for a new unit: Removed(into="NEW_NAME", convert=...)'
)
DECLARE_BOTH: Final = (
    "declare both earlier types, as in Was(int | Decimal, convert=...), and convert the earliest,"
    " too"
)
_WAIT_OR_DECLARE: Final = f"Wait until such tasks have run, or {DECLARE_BOTH}"
_TOO_OLD: Final = (
    "that may be from before an earlier change, so convert= may not be written for it."
    f" {_WAIT_OR_DECLARE}"
)


_Namesakes: TypeAlias = Mapping[type, type[Enum]]


class Concern(NamedTuple):
    """One sentence of a review, and whether the trial fails by it."""

    text: str
    is_fault: bool = False


class TaskWriter(NamedTuple):
    """What is known of the writer of a waiting task.

    Attributes:
        version: of its release, if the task has recorded that.
        is_command: whether it was a command.
        may_be_new: whether it may have had the release that is tried.
        namesakes: see `EnumReading`, as in `{Status: OldStatus}`.
        mismatched: see `EnumReading`.
    """

    version: int | None
    is_command: bool
    may_be_new: bool
    namesakes: _Namesakes
    mismatched: Collection[type]


class Review:
    """Collects the concerns of one trial. A release without one gets a review of its tasks.

    Args:
        fit: of the release, before its activation.
        paused_at_ns: when an operator's pause began, or 0.

    Attributes:
        version: of the release.
        is_trial: whether the release has a trial.
        concerns: all so far. The features add those of their messages.
    """

    def __init__(self, fit: Fit, paused_at_ns: int) -> None:
        self._fit = fit
        self.paused_at_ns = paused_at_ns
        self.version = fit.describe().version
        self.is_trial = fit.needs_trial
        self.concerns: list[Concern] = []
        self._history = MarkHistory(fit)
        machine: Any = fit.definition.machine
        self._has_only_old_values = machine.oldest > fit.active.version and not fit.migrations
        """Whether no new code has run, and no migration takes the place of a converter."""
        self._stored_namesakes: _Namesakes = {one.present: one.earlier for one in fit.idle_marks}
        self._find_change = cache(self._history.find_change)
        self._probe = cache(ConverterProbe)
        self._find_parameter_type = cache(lambda mark: find_parameter_type(mark.convert))
        self._skipping_marks: set[Was | None] = set()
        """The marks for which a skipped value was found, and which so need no general warning."""
        self._revaluing: set[Marks] = set()

    def check_state(self, values: dict[str, Any]) -> None:
        """Look at the fields of the state machine, before its migrations."""
        fit = self._fit
        conversions = fit.conversions(fit.converting, self._list_idle())
        conversions.inspect(FIELDS, fit.definition.fields, values, self._check_stored)

    def _list_idle(self) -> dict[str, set[str]]:
        names: dict[str, set[str]] = {}
        for mark in self._fit.idle_marks:
            names.setdefault(mark.owner, set()).add(mark.name)
        return names

    def _check_stored(
        self, place: Place, marks: Marks, retyping: Retyping, values: list[Any]
    ) -> None:
        if marks.is_removed:
            return
        for marked, items in retyping.find_marked(values):
            distinct = _without_repetitions(items)
            self._note_results(marks, marked, distinct)
            if skipped := self._find_skipped(marked, distinct, self._stored_namesakes):
                name = self._name(place)
                is_fault = self._is_certainly_wrong(marked, skipped)
                self._skipping_marks.add(marked.mark)
                self.concerns.append(Concern(f"{name} has a stored value {SKIPPED}", is_fault))

    def _name(self, place: Place) -> str:
        if isinstance(place.holder, str):
            return self._fit.name_part(place.holder, place.name)
        return str(place)

    def explain_unreadable(self, version: int | None, unrecorded: Iterable[str]) -> str:
        """Return why a task with this version may be unreadable, or nothing if no mark tells.

        `unrecorded` names the task's parts with a converter whose releases are not known.
        """
        changes = self._history.list_changed_again()
        names = [self._name(place) for place, change in changes if _may_precede(version, change)]
        names += unrecorded
        if not names:
            return ""
        places = " or ".join(sorted(names))
        return f"it may be from before an earlier change of {places}. {_WAIT_OR_DECLARE}"

    def inspect_task(self, writer: TaskWriter, concerns: list[Concern]) -> Inspect:
        """Return a function that checks the arguments of one task, and adds to its `concerns`."""
        return partial(self._check_waiting, writer, concerns)

    def _check_waiting(
        self,
        writer: TaskWriter,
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
                for is_fault in self._judge_ages(writer, change, marks, marked, items)
            ]
            if marks.is_removed or (change is not None and writer.version == change.version):
                continue
            self._note_results(marks, marked, items)
            namesakes = self._stored_namesakes if writer.is_command else self._confirm(writer)
            if skipped := self._find_skipped(marked, items, namesakes):
                is_old = change is not None and not writer.may_be_new
                is_fault = is_old and self._is_certainly_wrong(marked, skipped)
                self._skipping_marks.add(marked.mark)
                concerns.append(Concern(f"{name} has a value {SKIPPED}", is_fault))

    def _confirm(self, writer: TaskWriter) -> _Namesakes:
        """Return a writer's namesakes, unless the active release has both enums under own names."""
        table = self._fit.table
        active = self._fit.active.classes
        return {
            present: earlier
            for present, earlier in writer.namesakes.items()
            if not (table.names.get(present) in active and table.names.get(earlier) in active)
        }

    def _find_skipped(
        self, marked: Retyping, values: list[Any], namesakes: _Namesakes
    ) -> list[Any]:
        """Return the values that look converted, but may have had another meaning."""
        probe = self._probe(marked)
        return [
            value
            for value in values
            if probe.is_wrongly_skipped(value)
            or (type(value) in namesakes and probe.is_mistaken(value, namesakes[type(value)]))
        ]

    def _is_certainly_wrong(self, marked: Retyping, skipped: list[Any]) -> bool:
        probe = self._probe(marked)
        return self._has_only_old_values and any(map(probe.has_own_result, skipped))

    def _judge_ages(
        self,
        writer: TaskWriter,
        change: Change | None,
        marks: Marks,
        marked: Retyping,
        values: list[Any],
    ) -> Iterator[bool]:
        """Yield for each value that may be from before an earlier change whether it is a fault."""
        if change is not None and not change.previous_version:
            return
        earlier, _ = marked.kinds
        may_precede = change is not None and _may_precede(writer.version, change)
        # If a mark has no record, only the versions can tell that two changes are possible.
        age = 0 if writer.version is None else self.version - writer.version
        is_far_behind = change is None and age >= 2
        mark = marked.mark or marks.conversion
        has_missed = change is not None and _has_missed_conversion(writer.version, change)
        for value in values:
            is_converted = marks.is_removed or not marked.is_present(value)
            if is_converted and has_missed and self._is_excluded(mark, marked, value):
                yield True
            elif marked.has_type(earlier, value, is_exact=True):
                # An enum or a `Literal` may have had the same value with another meaning.
                is_listed = value is not None and self._probe(marked).has_one_listing
                if is_listed and (may_precede or type(value) in writer.mismatched):
                    yield False
                elif is_converted and may_precede and self._is_excluded(mark, marked, value):
                    yield False  # the mark has gained the earliest type, but its converter has not
            elif not marked.is_present(value):
                yield False
            elif (may_precede or is_far_behind) and value is not None:
                yield False  # the part has gone back to a type that it once had

    def _is_excluded(self, mark: Was | Removed, marked: Retyping, value: Any) -> bool:
        """Return whether the annotation of a mark's converter excludes a value."""
        declared = self._find_parameter_type(mark)
        return declared is not None and not marked.has_type(declared, value, is_exact=False)

    def _note_results(self, marks: Marks, marked: Retyping, values: list[Any]) -> None:
        """Note whether a converter changes more than the type, for the trials of later releases."""
        if marks not in self._revaluing:
            converted = (value for value in values if not marked.is_present(value))
            if any(map(self._probe(marked).would_revalue, converted)):
                self._revaluing.add(marks)

    def check_marks(self) -> None:
        """Warn of the marks that lack a converter, or can skip a value, as in a broadcast."""
        fit = self._fit
        places: dict[Was | None, list[str]] = {}
        idle = self._list_idle()
        with decimal.localcontext(fit.decimals.context()):
            for owner, converting in fit.converting.items():
                for name in sorted(converting.union(idle.get(owner, ()))):
                    for marked in list_marked_types(fit, owner, name):
                        if name not in converting or self._probe(marked).can_skip_wrongly:
                            places.setdefault(marked.mark, []).append(fit.name_part(owner, name))
        self.concerns += map(Concern, find_forgotten_converters(fit))
        for mark, names in places.items():
            if mark not in self._skipping_marks:
                self.concerns.append(Concern(f"{' and '.join(names)} can have a value {SKIPPED}"))

    def list_faults(self) -> list[str]:
        """Return the concerns by which the trial fails."""
        return _without_repetitions(text for text, is_fault in self.concerns if is_fault)

    def conclude(self) -> TrialFindings:
        """Return the findings that the activation records."""
        faults = self.list_faults()
        warnings = _without_repetitions(text for text, _ in self.concerns if text not in faults)
        if len(warnings) > _WARNINGS_MAX:
            warnings[_WARNINGS_MAX:] = [f"{len(warnings) - _WARNINGS_MAX:,} more are left out"]
        revalued = {part for marks in self._revaluing for part in self._history.list_pending(marks)}
        return TrialFindings(tuple(warnings), tuple(sorted(revalued)))


def _may_precede(version: int | None, change: Change) -> bool:
    """Return whether a task may be from before the change that a part had before this one."""
    return version is None or version < change.previous_version


def _has_missed_conversion(version: int | None, change: Change) -> bool:
    """Return whether a task is certainly from before a converter that has changed values."""
    return version is not None and version < change.revalued_version


def _without_repetitions(values: Iterable[Any]) -> list[Any]:
    """Return values in their order, and each scalar only once."""
    distinct = {
        (type(value), value) if type(value) in SCALARS else id(value): value for value in values
    }
    return list(distinct.values())
