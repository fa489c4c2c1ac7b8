"""Decide which of the parts that a release removes have moved, and which are just dropped.

A mark can declare either. Otherwise a part has moved if a migration that is due names it. If the
search cannot read all of a migration, an attribute has *maybe moved*: tasks keep its value, and
nothing is refused for it. The leader's decision goes into the activation, so all copies follow it,
whatever their Python.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from rafthttp.state.marks.comparison import Comparison
from rafthttp.state.marks.mentions import READING_ALL, find_mentions, may_call_unsearched
from rafthttp.state.values.annotations.names import FIELDS

_DEPRECATED: Final = (
    'A bare Removed is deprecated: write Removed(into="NEW_NAME") or Removed(dropped=True)'
)


class Removal(NamedTuple):
    """The decision about one part.

    Attributes:
        owner: of the part.
        name: of the part.
        is_moved: whether its values live on elsewhere.
        reason: for the log. It is empty if the mark says all.
        is_maybe_moved: whether a migration may move it in a way that the search does not see.
    """

    owner: str
    name: str
    is_moved: bool
    reason: str = ""
    is_maybe_moved: bool = False


def judge_removals(fit: Comparison) -> list[Removal]:
    """Return the decision about each part that the activation of a program would remove."""
    removed = [
        (owner, name)
        for owner, names in sorted(fit.pending.items())
        for name in sorted(names)
        if fit.marks_of(owner)[name].is_removed
    ]
    if not removed:
        return []
    classes = [fit.definition.machine, *fit.definition.types.classes]
    mentions = {one.label: find_mentions(one.function, classes) for one in fit.migrations}
    stored = [
        _judge_stored(fit, owner, name, mentions, classes)
        for owner, name in removed
        if not owner.endswith("()")
    ]
    arguments = [
        _judge_argument(fit, owner, name, stored) for owner, name in removed if owner.endswith("()")
    ]
    return stored + arguments


def _judge_stored(
    fit: Comparison, owner: str, name: str, mentions: dict[str, set[str]], classes: list[type]
) -> Removal:
    marks = fit.marks_of(owner)[name]
    if _lacks_converter(fit, owner, name):
        reason = "but it has no convert=, and no migration is due. Its stored values are dropped"
        return Removal(owner, name, True, reason)
    if marks.into is not None:
        return Removal(owner, name, bool(marks.into))
    for label, names in mentions.items():
        if name in names:
            return Removal(owner, name, True, f"because the migration {label} names it")
    for one in fit.migrations if owner != FIELDS else ():  # no call or task has a field
        if ways := sorted(mentions[one.label] & READING_ALL):
            way = f"with {ways[0]}"
        elif may_call_unsearched(one.function, classes):
            way = "in code that it does not call by name"
        else:
            continue
        reason = (
            f"but the migration {one.label} may read it {way}. Waiting tasks keep its value under"
            " this name, and late calls lose it"
        )
        return Removal(owner, name, False, reason, is_maybe_moved=True)
    return Removal(owner, name, False, "because no migration names it")


def _lacks_converter(fit: Comparison, owner: str, name: str) -> bool:
    marks = fit.marks_of(owner)[name]
    return bool(marks.into) and marks.conversion is None and not fit.migrations


def find_forgotten_converters(fit: Comparison) -> list[str]:
    """Return a fault for each stored part that says where it moves, although nothing moves it."""
    return [
        f"{fit.name_part(removal.owner, removal.name)} has Removed(into=...), but its values would"
        " be lost: give the mark a convert=, or move them in a @migration"
        for removal in judge_removals(fit)
        if not removal.owner.endswith("()") and _lacks_converter(fit, removal.owner, removal.name)
    ]


def _judge_argument(fit: Comparison, owner: str, name: str, stored: list[Removal]) -> Removal:
    """Judge an argument by the fields and attributes that its command may have put it in."""
    into = fit.marks_of(owner)[name].into
    if into is not None:
        return Removal(owner, name, bool(into))
    moved = {removal.name for removal in stored if removal.is_moved}
    if name in moved:
        return Removal(owner, name, True, "because a stored part with that name moves")
    if moved and all(removal.name != name for removal in stored):
        function = fit.definition.methods[owner.removesuffix("()")].function
        if fit.added_parts(owner) or moved & find_mentions(function, [fit.definition.machine]):
            return Removal(owner, name, True, "because its command may store it in a moved part")
    return Removal(owner, name, False, "because no moved part seems to get its value")


def explain_removals(fit: Comparison) -> list[str]:
    """Return a warning about each removal whose mark does not say what becomes of its values."""
    lines = []
    for removal in judge_removals(fit):
        if removal.reason:
            place = fit.name_part(removal.owner, removal.name)
            decision = "moved" if removal.is_moved else "dropped"
            line = f"{place} counts as {decision}, {removal.reason}"
            is_bare = fit.marks_of(removal.owner)[removal.name].into is None
            lines.append(f"{line}. {_DEPRECATED}" if is_bare else line)
    return lines
