"""The list of a class's fields has their factories, and the keys under which they are passed."""

import dataclasses
from typing import TYPE_CHECKING
from uuid import UUID, uuid4

import attrs
import msgspec
import pydantic
import pytest

from rafthttp.state.values.annotations.declared import list_fields

if TYPE_CHECKING:
    from decimal import Decimal


@dataclasses.dataclass
class Plain:
    price: Decimal
    id: UUID = dataclasses.field(default_factory=uuid4)


@attrs.define
class Defined:
    price: Decimal
    id: UUID = attrs.field(factory=uuid4, alias="key")


class Struct(msgspec.Struct):
    price: Decimal
    id: UUID = msgspec.field(default_factory=uuid4, name="key")


class Model(pydantic.BaseModel):
    price: int
    id: UUID = pydantic.Field(
        default_factory=uuid4, validation_alias=pydantic.AliasPath("head", "ids", 0)
    )


@pytest.mark.parametrize(
    ("kind", "keywords", "keys"),
    [
        (Plain, ["id"], ["id"]),
        (Defined, ["key"], ["key"]),
        (Struct, ["id", "key"], ["id", "key"]),
        (Model, ["head", "id"], ["ids", "id"]),
    ],
)
def test_fields_are_listed_even_if_only_a_type_checker_knows_an_annotation(kind, keywords, keys):
    fields = list_fields(kind)

    assert [(name, one.factory) for name, one in fields.items()] == [("price", None), ("id", uuid4)]
    assert fields["id"].keywords == keywords
    assert fields["id"].keys == keys
