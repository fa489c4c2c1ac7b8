"""What stands in the innermost place of a type, in two releases, as source text."""

from typing import NamedTuple


class Leaf(NamedTuple):
    """The declarations of the name `Leaf`, and expressions for its values.

    Attributes:
        old: declares it in version 1.
        value: is stored by version 1.
        new: declares it in version 2.
        converted: what that value must be after the activation.
        is_marked: whether the mark stands on the leaf itself, and not inside its class.
    """

    old: str
    value: str
    new: str
    converted: str
    is_marked: bool = False


_ONCE = "Annotated[int, Was(int, convert=append_digit, version=2)]"
"""The result shows how often the converter has run."""
_ITEM = "@dataclass\nclass Leaf:\n    "
_TYPED = "class Leaf(TypedDict):\n    "
_TUPLE = "class Leaf(NamedTuple):\n    "

LEAVES = {
    "same type": Leaf("Leaf = int", "5", f"Leaf = {_ONCE}", "51", is_marked=True),
    "other type": Leaf(
        "Leaf = int",
        "5",
        "Leaf = Annotated[Decimal, Was(int, convert=Decimal, version=2)]",
        "Decimal(5)",
        is_marked=True,
    ),
    "attribute": Leaf(f"{_ITEM}count: int", "Leaf(5)", f"{_ITEM}count: {_ONCE}", "Leaf(51)"),
    "key": Leaf(
        f"{_TYPED}count: int", "Leaf(count=5)", f"{_TYPED}count: {_ONCE}", "Leaf(count=51)"
    ),
    "item": Leaf(f"{_TUPLE}size: int", "Leaf(5)", f"{_TUPLE}size: {_ONCE}", "Leaf(51)"),
    "renamed key": Leaf(
        f"{_TYPED}count: int",
        "Leaf(count=5)",
        f"{_TYPED}size: Annotated[int, Renamed('count')]",
        "Leaf(size=5)",
    ),
    "removed item": Leaf(
        f"{_TUPLE}size: int\n    note: str = ''",
        "Leaf(5, 'old')",
        f"{_TUPLE}size: int\n    note: Annotated[str, Removed(dropped=True)] = ''",
        "Leaf(5)",
    ),
    "new attribute": Leaf(
        f"{_ITEM}count: int", "Leaf(5)", f"{_ITEM}count: int\n    note: str = ''", "Leaf(5)"
    ),
}
