"""A client without a version is no older than the classes that its program has imported."""

import pytest

from harness.servers.typed_nodes import TypedNodes
from rafthttp import AsyncClient, MissedBroadcastsError, PausedError, StateMachine
from rafthttp.kv.state import KeyValues
from rafthttp.state import imported_classes
from rafthttp.state.imported_classes import find_imported_versions
from rafthttp.state.sessions.client_versions import UNDECLARED


@pytest.fixture(autouse=True)
def classes(monkeypatch):
    """Begin as a process that has imported no class."""
    monkeypatch.setattr(imported_classes, "_oldest_by_class", noted := {})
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
