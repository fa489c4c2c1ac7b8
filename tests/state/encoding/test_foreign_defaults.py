"""A default that is declared as for a model or a dataclass is refused, with what to write."""

import dataclasses
import re
from collections import Counter
from typing import Annotated, Any
from uuid import uuid4

import attrs
import msgspec
import pytest
from pydantic import Field, PrivateAttr

from rafthttp import StateMachine


def shop_with(annotation, **body):
    return type("Shop", (StateMachine,), {"__annotations__": {"stock": annotation}, **body})


@pytest.mark.parametrize("annotation", [dict[str, int], Any])
@pytest.mark.parametrize(
    ("default", "advice"),
    [
        (Field(default_factory=dict), "{}"),
        (Field(default_factory=dict[str, int]), "{}"),
        (Field(default_factory=Counter), "Counter()"),
        (Field(default_factory=uuid4), "VALUE"),
        (Field(5, ge=0), "5"),
        (Field(description="no default"), "VALUE"),
        (PrivateAttr(default_factory=list), "[]"),
        (dataclasses.field(default_factory=dict), "{}"),
        (attrs.field(factory=dict), "{}"),
        (attrs.field(default=5), "5"),
        (attrs.Factory(dict), "{}"),
        (msgspec.field(default_factory=dict), "{}"),
    ],
)
def test_the_refusal_has_the_plain_default(annotation, default, advice):
    with pytest.raises(TypeError, match=re.escape(f"Write `stock: ... = {advice}`")):
        shop_with(annotation, stock=default)()


def test_a_declaration_without_an_annotation_gets_the_same_advice():
    class Shop(StateMachine):
        stock = Field(default_factory=dict)

    with pytest.raises(TypeError, match=re.escape("Write `stock: ... = {}`")):
        Shop()


def in_annotation(factory):
    return shop_with(Annotated[dict[str, int], Field(default_factory=factory)])


def in_dataclass(factory):
    field = ("stock", dict[str, int], dataclasses.field(default_factory=factory))
    return type("Shop", (StateMachine, dataclasses.make_dataclass("Mixin", [field])), {})


def in_class_of_attrs(factory):
    body = {"__annotations__": {"stock": dict[str, int]}, "stock": attrs.Factory(factory)}
    return type("Shop", (StateMachine, attrs.define(type("Mixin", (), body), slots=False)), {})


@pytest.mark.parametrize("declare", [in_annotation, in_dataclass, in_class_of_attrs])
def test_a_default_that_the_class_does_not_hold_passes_only_if_it_is_empty(declare):
    assert declare(dict)().stock == {}
    with pytest.raises(TypeError, match="whose default a state machine does not read"):
        declare(lambda: {"tea": 5})()


def test_a_limit_in_an_annotation_is_no_default():
    assert shop_with(Annotated[int, Field(ge=0)])().stock == 0
