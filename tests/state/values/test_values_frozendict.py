"""A `frozendict` is kept like a `dict`, once all members know it."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Annotated, Any, TypedDict

import pytest
from pydantic import BaseModel

from harness.state.typed_members import Members
from rafthttp import Node, StateMachine, VersionError, Was, command
from rafthttp.state.builtin.versions import READ_ANNOTATIONS_SINCE
from rafthttp.state.views.copies import copy_of


@dataclass(frozen=True)
class Order:
    count: int


class Typed(TypedDict):
    count: int


def store_of(annotation):
    class Store(StateMachine):
        prices: frozendict[str, int]
        values: list[annotation]

        @command
        def put(self, value: annotation) -> annotation:
            self.values.append(value)
            return value

    return Store


@pytest.mark.parametrize(
    ("annotation", "given", "stored"),
    [
        (Any, frozendict(b=[1], a=frozendict()), frozendict(b=[1], a=frozendict())),
        (Mapping[Order, int], frozendict({Order(1): 2}), frozendict({Order(1): 2})),
        (frozendict[str, float], {"a": 1}, frozendict(a=1.0)),
        (dict[str, tuple], frozendict(a=(1,)), {"a": (1,)}),
        (Order, frozendict(count=1), Order(1)),
        (Typed, frozendict(count=1), {"count": 1}),
    ],
)
def test_it_stays_one_unless_the_annotation_asks_for_another_class(annotation, given, stored):
    store = store_of(annotation)
    members = Members(store)
    assert repr(members.call(store.put, given)) == repr(stored)
    state = members.first.restarted().state
    copied = copy_of(state.values, state._definition.table, {})
    assert repr([state.prices, state.values, copied]) == repr([frozendict(), [stored], [stored]])


def test_a_conversion_loses_none_of_its_keys():
    store = store_of(Order)
    with pytest.raises(TypeError, match="a frozendict would lose address as a Order"):
        Members(store).call(store.put, frozendict(count=1, address="here"))


async def test_a_reader_gets_its_own_copy_of_an_item():
    store = store_of(frozendict[str, list[int]])
    async with Node(store) as node:
        await node.call(store.put, frozendict(a=[1]))
        taken = (await node.read()).values[0]["a"]
        taken.append(2)
        assert (await node.read()).values[0].get("a") == [1]


@dataclass(frozen=True)
class HalvedOrder:
    count: Annotated[int, Was(int, convert=lambda count: count // 2, version=2)]


def deploy_halved_keys(*counts):
    class Old(StateMachine):
        names: frozendict[Order, str]

    class New(StateMachine):
        version = 2
        names: frozendict[HalvedOrder, str]

    members = Members(Old)
    members.first.state.names = frozendict({Order(count): str(count) for count in counts})
    members.deploy(New)
    return members


def test_its_converted_keys_are_found():
    members = deploy_halved_keys(4, 8)
    members.activate()
    assert members.first.state.names[HalvedOrder(2)] == "4"


def test_a_conversion_that_makes_its_keys_equal_fails_the_trial():
    (fault,) = deploy_halved_keys(4, 5).try_activation().faults
    assert "makes keys of a dictionary equal" in fault


def test_a_model_that_has_one_fits_the_description_of_0_13_which_has_any_there():
    def store_with(annotation):
        class Menu(BaseModel):
            _prices: annotation

        class Store(StateMachine):
            menus: list[Menu]

        return Store

    members = Members(store_with(Any), library_version=READ_ANNOTATIONS_SINCE - 1)
    members.first.state.menus.append(members.first.state._definition.table.classes["Menu"]())
    members.deploy(store_with(frozendict[str, int]))
    members.activate()
    assert len(members.first.restarted().state.menus) == 1


def test_an_argument_waits_for_the_version_and_a_result_is_a_dict_until_then():
    class Store(StateMachine):
        @command
        def freeze(self, prices: Mapping[str, int]) -> Mapping[str, int]:
            return frozendict(prices)

    members = Members(Store, library_version=READ_ANNOTATIONS_SINCE - 1)
    with pytest.raises(VersionError, match=r"the class frozendict in .* is new"):
        members.call(Store.freeze, frozendict(tea=2))
    assert type(members.call(Store.freeze, {"tea": 2})) is dict
    members.activate()
    assert type(members.call(Store.freeze, frozendict(tea=2))) is frozendict
