"""The kinds and the shapes of an alias that names itself.

Its shape is `[["alias N", shape]]`, in which `[["again N"]]` stands for the whole. The number tells
it from the aliases around it.
"""

from typing import Any, Final

from rafthttp.state.values.annotations.kinds import (
    Check,
    Kind,
    LimitedKind,
    Names,
    Shape,
    UnionKind,
)

ALIAS: Final = "alias "
AGAIN: Final = "again "


class AgainKind(Kind):
    """The place where an alias names itself. It has no `parts`, so a walk through those ends.

    Attributes:
        number: of the alias in a shape.
        body: the right side of the alias, once that is read.
        is_used: whether the alias does name itself.
    """

    body: Kind

    def __init__(self, annotation: Any, number: int) -> None:
        super().__init__(annotation)
        self.number = number
        self.is_used = False
        self.was_unread = True

    def is_recursive(self) -> bool:
        """Return True."""
        return True

    def is_alternative_of(self, kind: Kind) -> bool:
        """Return whether a kind has this one outside of any container or class."""
        if isinstance(kind, UnionKind | LimitedKind):
            return any(map(self.is_alternative_of, kind.parts))
        return kind is self

    def shape(self, names: Names) -> Shape:
        """Return the shape (`Kind.shape`)."""
        return [[f"{AGAIN}{self.number}"]]

    def accepts(self, value: Any) -> bool:
        """Return whether the alias accepts the value."""
        return self.body.accepts(value)

    def conform(self, value: Any, check: Check) -> Any:
        """Check a value (`Kind.conform`)."""
        return self.body.conform(value, check)


class RecursiveKind(UnionKind):
    """An alias that names itself. Its only alternative is its right side."""

    def __init__(self, again: AgainKind, body: Kind) -> None:
        super().__init__(again.annotation, [body])
        self.number = again.number
        again.body = body
        again.free = body.free

    def shape(self, names: Names) -> Shape:
        """Return the shape (`Kind.shape`)."""
        return [[f"{ALIAS}{self.number}", self.parts[0].shape(names)]]

    def conform(self, value: Any, check: Check) -> Any:
        """Check a value (`Kind.conform`)."""
        return self.parts[0].conform(value, check)


def has_alias(shape: Shape) -> bool:
    """Return whether an alternative of a shape is a recursive alias."""
    return any(tag.startswith(ALIAS) for tag, *_ in shape)


def unfolded(shape: Shape) -> Shape:
    """Return the alternatives of a shape, with its own in the place of each recursive alias."""
    if not has_alias(shape):
        return shape
    found: Shape = []
    for one in shape:
        found += unfolded(_filled(one[1], one)) if one[0].startswith(ALIAS) else [one]
    return found


def _filled(shape: Shape, alias: list[Any]) -> Shape:
    """Return a shape with an alias in the places that name it."""
    again = AGAIN + alias[0].removeprefix(ALIAS)
    found: Shape = []
    for tag, *parts in shape:
        if tag == again:
            found.append(alias)
        elif tag == alias[0]:  # within another alias of this number, `again` means that one
            found.append([tag, *parts])
        else:
            found.append(
                [tag, *(_filled(one, alias) if type(one) is list else one for one in parts)]
            )
    return found
