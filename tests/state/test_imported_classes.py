"""A client without a version is no older than the classes that its program has imported."""

import pytest

from harness.servers.typed_nodes import TypedNodes
from harness.waiting import until
from rafthttp import (
    AsyncClient,
    MissedBroadcastsError,
    PausedError,
    StateMachine,
    VersionError,
    command,
    migration,
)
from rafthttp.kv.state import KeyValues
from rafthttp.state import imported_classes
from rafthttp.state.imported_classes import find_derived_versions, find_imported_versions
from rafthttp.state.sessions.client_versions import UNDECLARED


@pytest.fixture(autouse=True)
def classes(monkeypatch):
    """Begin as a process that has imported no class."""
    monkeypatch.setattr(imported_classes, "_classes", noted := {})
    return noted


def declare(name, *bases, **attributes):
    return type(name, bases or (StateMachine,), attributes)


def test_a_class_counts_with_its_oldest_and_its_bases_do_not():
    assert find_imported_versions() == UNDECLARED
    declare("Shop", declare("Orders"), version=3, oldest=2)
    KeyValues()
    assert find_imported_versions() == (2, 0)


def test_the_lowest_of_several_classes_counts():
    declare("Shop", version=3)
    declare("Fleet", version=2)
    assert find_imported_versions() == (2, 0)


def test_a_base_counts_once_it_runs_here():
    first = declare("Shop")
    declare("NextShop", first, version=2)
    first()
    assert find_imported_versions() == UNDECLARED


def test_a_base_has_the_version_of_the_earliest_class_that_derives_from_it():
    orders = declare("Orders")
    declare("Fleet")
    declare("Shop", orders, version=3, oldest=2)
    assert find_derived_versions(orders) == (2, 3)
    declare("Outlet", orders, version=2)
    assert find_derived_versions(orders) == (2, 2)


def test_the_earliest_class_is_chosen_by_its_version_and_not_by_its_oldest():
    orders = declare("Orders")
    declare("Shop", orders, version=3, oldest=1)
    declare("Outlet", orders, version=2)
    assert find_derived_versions(orders).version == 2


def declare_orders():
    """Return a new base class with a command, as each release of a program has its own."""

    class Orders(StateMachine):
        total: int = 0

        @command
        def add(self, price: int) -> int:
            self.total += price
            return self.total

    return Orders


class OldShop(declare_orders()):
    pass


class NewShop(declare_orders()):
    version = 2

    @migration(version=2)
    def to_mills(self):
        self.total *= 10


@pytest.mark.wide
async def test_a_call_of_a_base_class_has_the_version_of_its_program(tmp_path, caplog):
    caplog.set_level("INFO", "rafthttp.node")
    old, new = OldShop, NewShop
    imported_classes.note_class(new)  # as its import has done
    async with TypedNodes(tmp_path, old, size=1) as nodes:
        await nodes.running[0].call(old.add, 1)
        members = [nodes.running[0].address]
        async with AsyncClient(members, key_file=tmp_path / "secret", timeout=2) as client:
            with pytest.raises(PausedError, match="needs version 2"):
                await client.call(new.add, 10)
        await nodes.stop(0)
        caplog.clear()
        await nodes.start(0, new)
        await until(lambda: "the new release is active" in caplog.text, "the activation")
        async with AsyncClient([nodes.running[0].address], key_file=tmp_path / "secret") as client:
            assert await client.call(new.add, 10) == 20
            with pytest.raises(VersionError, match="this client has version 1"):
                await client.call(old.add, 1)


@pytest.mark.slow
async def test_a_client_with_the_next_release_sends_and_gets_no_value(classes, tmp_path):
    async with (
        TypedNodes(tmp_path, declare("Shop"), size=1) as nodes,
        AsyncClient([nodes.running[0].address], key_file=tmp_path / "secret") as client,
    ):
        node = nodes.running[0]
        assert await client.enqueue("bill", 450) == 1
        classes.clear()  # from here on, this is the client's process after its deployment
        declare("Shop", version=2)

        with pytest.raises(PausedError, match=r"needs version 2.*has imported"):
            await client.enqueue("bill", 4.5)
        with pytest.raises(PausedError, match=r"needs version 2.*has imported"):
            await client.publish("prices", 4.5)
        async with client.subscribe("prices") as prices:
            await node.publish("prices", 450)
            with pytest.raises(MissedBroadcastsError, match=r"needs version 2.*has imported"):
                await anext(prices)
