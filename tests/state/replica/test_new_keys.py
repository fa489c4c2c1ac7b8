"""Plain data cannot fill a new attribute before its release is active."""

import json
from typing import Any

import attrs
import msgspec
import pytest
from pydantic import AliasChoices, AliasPath, BaseModel, ConfigDict, Field, create_model

from harness.state.typed_members import Members
from rafthttp import StateMachine, VersionError, command
from rafthttp.features.cluster_state import ClusterState
from rafthttp.state.builtin.versions import OLDEST_SERVED
from rafthttp.state.replica.new_keys import _list_aliases


def shop_with(**added):
    Line = create_model("Line", item=str, **added)  # noqa: N806 - a class

    class Order(BaseModel):
        lines: list[Line]

    class Shop(StateMachine):
        lines: list[Line]
        orders: list[Order]
        events: list[dict[str, Any]]

        @command
        def add(self, data: dict[str, Any]) -> None:
            self.lines.append(Line(**data))

        @command
        def parse(self, text: str | bytes) -> None:
            self.lines.append(Line.model_validate_json(text))

        @command
        def place(self, data: dict[str, Any]) -> None:
            self.lines += Order(**data).lines

        @command
        def change(self, data: dict[str, Any]) -> None:
            self.lines[0] = self.lines[0].model_copy(update=data)

        @command
        def record(self, event: dict[str, Any]) -> None:
            self.events.append(event)

    return Shop


def during_a_rollout(note=(str, ""), **options):
    """Return copies whose first has the new attribute, and its class."""
    old, new = shop_with(), shop_with(note=note)
    members = Members(old, new, **options)
    members.members.reverse()
    members.call(new.add, {"item": "milk"})
    return members, new


CAKE = {"item": "cake", "note": "no nuts"}


@pytest.mark.parametrize("library_version", [OLDEST_SERVED, ClusterState.version])
@pytest.mark.parametrize(
    ("name", "data"),
    [
        ("add", CAKE),
        ("parse", json.dumps(CAKE)),
        ("parse", b" " + json.dumps(CAKE).encode()),
        ("place", {"lines": [CAKE]}),
        ("change", CAKE),
    ],
)
def test_the_call_is_refused_until_the_activation(name, data, library_version):
    members, shop = during_a_rollout(library_version=library_version)
    entries = len(members.log)
    with pytest.raises(VersionError, match=rf"Line\.note in the data of Shop\.{name}\(\) is new"):
        members.call(getattr(shop, name), data)
    assert len(members.log) == entries
    members.members.pop()
    members.activate()
    members.call(getattr(shop, name), data)
    assert members.replayed().state.lines[-1].note == "no nuts"


def test_calls_that_lose_nothing_go_on():
    members, shop = during_a_rollout()
    members.call(shop.add, {"item": "tea", "note": ""})
    members.call(shop.add, {"item": "{note"})
    members.call(shop.record, CAKE)
    assert [line.item for line in members.first.state.lines] == ["milk", "tea", "{note"]
    assert members.first.state.events == [CAKE]


@pytest.mark.parametrize(
    ("field", "data"),
    [
        (Field("", alias="remark"), {"remark": "no nuts"}),
        (Field("", validation_alias=AliasChoices("hint", "remark")), {"remark": "no nuts"}),
        (Field("", validation_alias=AliasPath("remarks", 0)), {"remarks": ["no nuts"]}),
    ],
)
def test_an_alias_of_pydantic_is_refused(field, data):
    members, shop = during_a_rollout((str, field))
    with pytest.raises(VersionError, match=r"Line\.note"):
        members.call(shop.add, {"item": "cake", **data})


def test_the_aliases_of_msgspec_and_attrs_are_known():
    class Struct(msgspec.Struct, rename="camel"):
        long_note: str = ""

    @attrs.define
    class Private:
        _note: str = ""

    assert _list_aliases(Struct, "long_note") == ["longNote"]
    assert _list_aliases(Private, "_note") == ["note"]


def test_a_model_that_keeps_extra_fields_takes_the_value():
    config = ConfigDict(extra="allow")
    old, new = shop_with(__config__=config), shop_with(__config__=config, note=(str, ""))
    members = Members(old)
    members.deploy(new)
    members.call(new.add, CAKE)
    members.activate()
    assert members.first.state.lines[0].note == "no nuts"
