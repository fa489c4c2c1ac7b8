"""`Class`: what is known of one class of the application, its stored name, and its marks."""

from annotationlib import Format
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, get_type_hints

from rafthttp.state.values.annotations.conversion_checks import check_moves
from rafthttp.state.values.annotations.declared import Form
from rafthttp.state.values.annotations.marks import NO_MARKS, Marks, check_renames, marks_in
from rafthttp.state.values.annotations.nested_kinds import ClassKind


@dataclass(slots=True)
class Class:
    """A class of the application.

    Attributes:
        form: of its objects.
        name: its own name, without parameters.
        kind: checks its objects; type variables count as `Any`.
        defaults: for objects that are older than a field.
        marks: of each field.
    """

    form: Form
    name: str
    kind: ClassKind
    defaults: dict[str, Any] = field(default_factory=dict[str, Any])
    marks: dict[str, Marks] = field(default_factory=dict[str, Marks])


def check_marks(known: Class) -> None:
    """Raise `TypeError` for marks that a class cannot have."""
    check_renames(known.marks, known.name)
    for name, marks in known.marks.items():
        if marks.is_removed and known.form != "dict" and name not in known.defaults:
            last = ", so move it to the end" if known.form == "tuple" else ""
            raise TypeError(
                f"{known.name}.{name} has the mark Removed, and needs a constant default for the"
                f" time after the activation{last}"
            )
        if marks.was is not None and marks.was.for_tasks is not None and known.form == "tuple":
            raise TypeError(f"{known.name}.{name} cannot have for_tasks: a tuple never changes")
    check_moves(known.marks, known.defaults, known.name)
    _check_private_marks(known)


def _check_private_marks(known: Class) -> None:
    """Refuse the marks of a model's private attributes, if a missing name has hidden them."""
    model = known.kind.kind
    names = getattr(model, "__private_attributes__", {})
    unmarked = [name for name in names if known.marks[name] == NO_MARKS]
    if not unmarked:
        return
    hints = get_type_hints(model, include_extras=True, format=Format.FORWARDREF)
    for name in unmarked:
        if marks_in(hints.get(name)) != NO_MARKS:
            raise TypeError(
                f"the mark of {known.name}.{name} would not be applied, because an annotation of"
                " that model has a name that its module lacks while the program runs. Import or"
                " define that name, or write Any in its place"
            )


def unique_names(classes: Mapping[type, Class], taken: Iterable[str]) -> dict[type, str]:
    """Return a stored name for each class: its own, with a number if another class has that."""
    used, names = set(taken), {}
    for kind, one in classes.items():
        name, number = one.name, 1
        while name in used:
            number += 1
            name = f"{one.name}#{number}"
        used.add(name)
        names[kind] = name
    return names
