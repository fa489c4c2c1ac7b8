"""A client calls the command of a base class as the class of its program has it."""

from dataclasses import dataclass
from typing import Annotated, Any

import pytest

from harness.servers.typed_nodes import TypedNodes
from rafthttp import AsyncClient, StateMachine, Was, command, migration, query
from rafthttp.client.invocation import Invocation
from rafthttp.client.settings import ClientSettings
from rafthttp.state import imported_classes
from rafthttp.state.encoding.callers import decode_description


@pytest.fixture(autouse=True)
def _import_no_class(monkeypatch):
    monkeypatch.setattr(imported_classes, "_classes", {})


def to_mills(cents: int) -> int:
    return cents * 10


Price = Annotated[int, Was(int, convert=to_mills, version=2)]


@dataclass
class Order:
    item: str


def request_of(function, *args, version=None):
    """Return the request of a client without a node, and the class that it describes."""
    settings = ClientSettings.of([], None, None, "/raft", None, 1, version=version)
    machine, versions = settings.find_program(function)
    call = Invocation(function, args, {}, "key", versions=versions, machine=machine)
    request = call.request(is_described=True)
    return request, decode_description(request.description)


def declare_prices():
    class Prices(StateMachine):
        prices: list[Price]

        @command
        def add(self, price: Price) -> None:
            self.prices.append(price)

        @migration(version=2)
        def sort(self):
            self.prices.sort()

    return Prices


@pytest.mark.parametrize(("version", "versions"), [(None, (2, 3)), (3, (3, 3))])
def test_a_marked_command_has_the_version_and_prefix_of_the_derived_class(version, versions):
    class Shop(declare_prices(), prefix="shop."):
        version = 3
        oldest = 2

    _, described = request_of(Shop.add, 10, version=version)
    assert described.names == ["Shop", "Prices"]
    assert described.versions == versions
    assert described.converting.keys() == {"", "shop.add()"}


def test_a_marked_base_alone_needs_the_version_of_the_client():
    prices = declare_prices()
    with pytest.raises(TypeError, match=r"mark with version=2.*give the client `version=`"):
        request_of(prices.add, 10)  # as version 1, its mills would be taken for cents
    _, described = request_of(prices.add, 10, version=2)
    assert described.versions == (2, 2)
    assert described.fields.keys() == {"prices"}


def test_a_marked_command_needs_no_other_part_of_its_class():
    class Shop(StateMachine):
        version = 2
        model: OnlyOnMembers  # noqa: F821

        @command
        def add(self, price: Price) -> None: ...

    _, described = request_of(Shop.add, 10)
    assert described.versions == (2, 2)


def test_neither_of_two_derived_classes_of_one_version_is_taken():
    prices = declare_prices()
    for name in ("Shop", "Outlet"):
        type(name, (prices,), {"version": 2})
    _, described = request_of(prices.add, 10)
    assert (described.names, described.versions) == (["Prices"], (2, 2))


def test_an_unrelated_command_of_the_same_name_is_not_taken():
    class Names(StateMachine):
        @command
        def add(self, name: str) -> None: ...

    class Shop(declare_prices(), Names):
        version = 2

    request, described = request_of(Names.add, "tea")
    assert (request.base, described.names) == ("Names", ["Names"])  # so the member refuses it


@pytest.mark.slow
async def test_a_client_calls_the_commands_of_a_base_as_the_node_does(tmp_path):
    class Shelf[T](StateMachine):
        items: list[T]

        @command
        def put(self, item: T, price: Price) -> T:
            self.items.append(item)
            return item

        @query
        def first(self) -> Any:
            return self.items[0]

        @command
        def count(self) -> int:
            return 0

    class Shop(Shelf[Order]):
        version = 2

        @command(name="count_orders")
        def count(self) -> int:
            return len(self.items)

    async with TypedNodes(tmp_path, Shop, size=1) as nodes:
        node = nodes.running[0]
        for count, members in enumerate([node, [node.address]], 1):
            async with AsyncClient(members, key_file=tmp_path / "secret") as client:
                assert await client.call(Shop.put, Order("tea"), 4500) == Order("tea")
                assert await client.call(Shop.first) == Order("tea")
                assert await client.call(Shelf.count) == count
                with pytest.raises(TypeError, match="got `str`"):
                    await client.call(Shop.put, "tea", 4500)
