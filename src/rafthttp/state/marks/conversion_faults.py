"""Say why the marks with `convert` of a program do not fit the active description."""

from __future__ import annotations

from collections.abc import Iterator

from rafthttp.state.marks.comparison import Comparison
from rafthttp.state.values.annotations.kinds import changes_type
from rafthttp.state.values.annotations.marks import NO_MARKS


def find_conversion_faults(fit: Comparison, version: int) -> Iterator[str]:
    """Yield a sentence for each reason why a program with this version cannot use the data."""
    for owner, names in fit.converting.items():
        for name in sorted(names):
            place = fit.name_part(owner, name)
            if version == fit.active.version:
                yield (
                    f"{place} has convert=, so the class needs `version = {version + 1}`. With"
                    f" `rafthttp release pause --drain`, write `version = oldest = {version + 1}`"
                )
            for target in fit.marks_of(owner)[name].into or ():
                if target in fit.parts[owner].matched:
                    yield (
                        f"{place} converts into {target}, which may have values of its own. Merge"
                        " them in a @migration, and keep into= without convert="
                    )
    for owner in sorted(fit.active.converted.keys() & fit.parts.keys()):
        for stored_name in fit.active.converted[owner]:
            name = fit.last_name(owner, stored_name)
            marks = fit.marks_of(owner).get(name, NO_MARKS)
            is_reused = fit.parts[owner].matched.get(name, stored_name) != stored_name
            is_done = name not in fit.pending[owner] and not is_reused
            is_retyped = name in fit.parts[owner].matched and changes_type(fit.kind_of(owner, name))
            has_mark = marks.is_removed or is_retyped
            if is_done and has_mark and marks.conversion is None:
                place = fit.name_part(owner, name)
                yield f"{place} lacks its convert=: delete the whole mark, or nothing"


def find_order_fault(fit: Comparison, version: int) -> str | None:
    """Say why the data cannot skip versions: a mark does not tell which release has added it."""
    next_version = fit.active.version + 1
    if version <= next_version or not fit.migrations:
        return None
    for owner, names in fit.parts.items():
        for name, marks in fit.marks_of(owner).items():
            # A skipped release may have added the part, and its migration may fill it.
            is_unknown = name not in names.matched and not any(
                name == fit.last_name(owner, stored) for stored in fit.active.names.get(owner, ())
            )
            is_due = name in fit.converting[owner] or (is_unknown and marks.conversion)
            if is_due and not owner.endswith("()"):
                return (
                    f"the data have version {fit.active.version}, and the order of the migration"
                    f" {fit.migrations[-1].label} and the convert= of {fit.name_part(owner, name)}"
                    " is unknown. First open them with each release in between. If there is none,"
                    f" give the class and one migration the version {next_version}"
                )
    return None
