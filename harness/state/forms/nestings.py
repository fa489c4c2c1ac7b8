"""The forms in which an annotation can name another one, as source text."""

from typing import NamedTuple


class Nesting(NamedTuple):
    """One form. In its texts, `INNER` is the inner annotation, and `_N` gets a number.

    Attributes:
        annotation: names the inner one.
        value: an expression in which each `inner()` makes an inner value.
        declarations: that the annotation needs.
        applies_marks: whether a mark on the inner annotation must work. Else it may be refused.
        is_class: whether the inner annotation is that of an attribute, whose marks are its own.
    """

    annotation: str
    value: str
    declarations: str = ""
    applies_marks: bool = False
    is_class: bool = False


_BOX = "@dataclass\nclass Box_N[T]:\n    content: T\n"

NESTINGS = {
    "list": Nesting("list[INNER]", "[inner(), inner()]", applies_marks=True),
    "long list": Nesting("list[INNER]", "[inner() for _ in range(count())]", applies_marks=True),
    "dict": Nesting("dict[str, INNER]", "{'b': inner(), 'a': inner()}", applies_marks=True),
    "frozendict": Nesting(
        "frozendict[str, INNER]", "frozendict(b=inner(), a=inner())", applies_marks=True
    ),
    "frozen mapping": Nesting(
        "Mapping[int, INNER]", "frozendict({2: inner()})", applies_marks=True
    ),
    "tuple": Nesting("tuple[bytes, INNER]", "(b'', inner())", applies_marks=True),
    "optional": Nesting("list[Union[INNER, None]]", "[None, inner()]", applies_marks=True),
    "sentinel": Nesting(
        "list[Union[INNER, GAP_N]]", "[GAP_N, inner()]", "GAP_N = sentinel('GAP_N')", True
    ),
    "alias": Nesting("Alias_N", "inner()", "type Alias_N = INNER", applies_marks=True),
    "generic alias": Nesting("Row_N[INNER]", "[inner()]", "type Row_N[T] = list[T]", True),
    "new type": Nesting("New_N", "inner()", "New_N = NewType('New_N', INNER)"),
    "dataclass": Nesting(
        "Data_N", "Data_N(inner())", "@dataclass\nclass Data_N:\n    part: INNER", True, True
    ),
    "typed dictionary": Nesting(
        "Typed_N", "dict(part=inner())", "class Typed_N(TypedDict):\n    part: INNER", True, True
    ),
    "closed": Nesting(
        "Closed_N",
        "dict(part=inner())",
        "class Closed_N(TypedDict, closed=True):\n    part: INNER",
        applies_marks=True,
        is_class=True,
    ),
    "self": Nesting(
        "Link_N",
        "Link_N(inner(), Link_N(inner(), None))",
        "@dataclass\nclass Link_N:\n    part: INNER\n    next: Self | None",
        applies_marks=True,
        is_class=True,
    ),
    "generic class": Nesting("Box_N[INNER]", "Box_N(inner())", _BOX),
    "recursive class": Nesting(
        "Tree_N[INNER]",
        "Tree_N([], [Tree_N([], [Tree_N([inner()], [])])])",
        "@dataclass\nclass Tree_N[T]:\n    parts: list[T]\n    trees: list[Tree_N[T]]",
    ),
    "recursive alias": Nesting(
        "Deep_N",
        "[[[(inner(),)]], (inner(),)]",
        "type Deep_N = list[Deep_N | tuple[INNER]]",
    ),
    "generic recursive alias": Nesting(
        "Deep_N[INNER]",
        "{'a': {'b': {'c': [inner()]}}}",
        "type Deep_N[T] = dict[str, Deep_N[T]] | list[T]",
    ),
    "two recursive aliases": Nesting(
        "Even_N",
        "[{'a': [{'b': (inner(),)}]}]",
        "type Even_N = list[Odd_N]\ntype Odd_N = dict[str, Even_N | tuple[INNER]]",
    ),
    "quoted recursive alias": Nesting(
        "Deep_N", "[[[[(inner(),)]]]]", "Deep_N = list[Union['Deep_N', tuple[INNER]]]"
    ),
    "default of a class": Nesting(
        "Box_N", "Box_N(inner())", "@dataclass\nclass Box_N[T = INNER]:\n    content: T"
    ),
    "default of an alias": Nesting("Row_N", "[inner()]", "type Row_N[T = INNER] = list[T]"),
    "second default": Nesting(
        "Two_N[str]", "('', inner())", "type Two_N[A, B = tuple[A, INNER]] = B"
    ),
    "generic base": Nesting("Sub_N", "Sub_N(inner())", f"{_BOX}class Sub_N(Box_N[INNER]): pass"),
    "two generic bases": Nesting(
        "Sub_N",
        "Sub_N([inner()])",
        f"{_BOX}class Mid_N[U](Box_N[list[U]]): pass\nclass Sub_N(Mid_N[INNER]): pass",
    ),
    "bases with one variable": Nesting(
        "Sub_N[str]",
        "Sub_N(inner(), '')",
        "T_N = TypeVar('T_N')\n@dataclass\nclass Box_N(Generic[T_N]):\n    content: T_N\n"
        "type Given_N = INNER\n"  # `Generic` would miss the variables of a bare alias in it
        "@dataclass\nclass Sub_N(Box_N[Given_N], Generic[T_N]):\n    label: T_N",
    ),
    "generic base of a struct": Nesting(
        "Sub_N",
        "Sub_N(inner())",
        "class Box_N[T](msgspec.Struct):\n    content: T\nclass Sub_N(Box_N[INNER]): pass",
    ),
    "generic base of a typed dictionary": Nesting(
        "Sub_N",
        "dict(content=inner())",
        "class Box_N[T](TypedDict):\n    content: T\nclass Sub_N(Box_N[INNER]): pass",
    ),
    "extra items": Nesting(
        "Shelf_N",
        "dict(left=inner(), name='', right=inner())",
        "class Shelf_N(TypedDict, extra_items=INNER):\n    name: str",
    ),
    "inherited extra items": Nesting(
        "Sub_N",
        "dict(left=inner())",
        "class Shelf_N[T](TypedDict, extra_items=T): pass\nclass Sub_N(Shelf_N[INNER]): pass",
    ),
    "unpacked": Nesting("tuple[str, *tuple[INNER, ...], bytes]", "('', inner(), inner(), b'')"),
    "beside unpacked": Nesting(
        "tuple[*tuple[str, ...], INNER]", "('a', 'b', inner())", applies_marks=True
    ),
    "spelled unpacked": Nesting("tuple[str, Unpack[tuple[INNER, str]]]", "('', inner(), '')"),
    "variadic alias": Nesting(
        "Line_N[str, INNER, bytes]",
        "(b'', '', inner())",
        "type Line_N[*Ts, U] = tuple[U, *Ts]",
    ),
    "variadic class": Nesting(
        "Line_N[str, INNER]",
        "Line_N(('', inner()))",
        "@dataclass\nclass Line_N[*Ts]:\n    items: tuple[*Ts]",
    ),
}
