"""The kinds of classes, and how their libraries declare and use one, as source text."""

from typing import NamedTuple


class ClassKind(NamedTuple):
    """One kind of class. In the texts, `order` is an object, and `values` has keywords.

    Attributes:
        head: of the declaration, with `{}` for the name.
        copy: gives a copy with other values.
        dump: gives text.
        parse: builds an `Order` from plain data.
        is_frozen: whether an assignment needs `copy`.
        has_discriminator: whether pydantic can tell it from another class by an attribute.
    """

    head: str
    copy: str
    dump: str
    parse: str = "TypeAdapter(Order).validate_python(values)"
    is_frozen: bool = False
    has_discriminator: bool = True


_REPLACE = "dataclasses.replace(order, **values)"

CLASSES = {
    "dataclass": ClassKind(
        "@dataclasses.dataclass\nclass {}:", _REPLACE, "str(dataclasses.asdict(order))"
    ),
    "pydantic model": ClassKind(
        "class {}(BaseModel, validate_assignment=True):",
        "order.model_copy(update=values)",
        "order.model_dump_json()",
        "Order.model_validate(values)",
    ),
    "model with enum values": ClassKind(
        "class {}(BaseModel, use_enum_values=True, validate_default=True):",
        "Order(**dict(order) | values)",
        "order.model_dump_json()",
        "Order.model_validate(values)",
        is_frozen=True,
    ),
    "pydantic dataclass": ClassKind(
        "@pydantic.dataclasses.dataclass(config=dict(validate_assignment=True))\nclass {}:",
        _REPLACE,
        "TypeAdapter(Order).dump_json(order).decode()",
    ),
    "attrs": ClassKind(
        "@attrs.define\nclass {}:",
        "attrs.evolve(order, **values)",
        "str(attrs.asdict(order))",
        "Order(**values)",
        has_discriminator=False,
    ),
    "struct": ClassKind(
        "class {}(msgspec.Struct):",
        "msgspec.structs.replace(order, **values)",
        "msgspec.json.encode(order).decode()",
        "msgspec.convert(values, Order)",
        has_discriminator=False,
    ),
    "named tuple": ClassKind(
        "class {}(NamedTuple):",
        "order._replace(**values)",
        "str(order._asdict())",
        is_frozen=True,
        has_discriminator=False,
    ),
    "typed dictionary": ClassKind(
        "class {}(TypedDict):", "order | values", "json.dumps(order, default=str, skipkeys=True)"
    ),
}
