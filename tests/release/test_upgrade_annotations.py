"""An unchanged class rolls although today's code reads more of it, and new values wait for that."""

import pytest

from harness.archives.folder import open_archive
from harness.releases.clusters import APPLICATIONS, DIFFERS, TypedCluster

pytestmark = [pytest.mark.wide, pytest.mark.timeout(600)]

OF_CLIENTS = ("item", "sentinel", "frozendict", "task", "broadcast")
NEW_VALUES = (*OF_CLIENTS, "task with an item")
PLANNED = "[{'name': 'top', 'left': 2}], {'team': {'travel': 5}}, 7"
UNREAD_EDITS = {
    "import Annotated,": "import Annotated, Any,",
    "Annotated[Decimal, Was(int, convert=to_euros, version=2)]": "Decimal",
    "Annotated[int, Was(int, convert=abs, version=2)]": "int",
    "Office(StateMachine)": "Office(StateMachine, migrated=2)",
    'list["Note"]': "list[Any]",
    "dict[str, any]": "dict[str, Any]",
}


def test_new_kinds_of_values_are_refused_until_the_last_member_is_upgraded(
    release, today, tmp_path
):
    with TypedCluster(tmp_path, module="stock_server") as stock:
        first, second, last = stock.members

        def call(member, *names):
            return [stock.ask(member, "call", name=name) for name in names]

        def show():
            (shown,) = {stock.ask(member, "show") for member in stock.members}
            return shown

        def run_client(library, member, *names):
            environment = stock.environment(library, member) | {"RAFTHTTP_MEMBERS": member}
            environment |= library.environment(tmp_path, APPLICATIONS)
            return library.run(environment, "stock", *names)

        stock.start(release)
        assert call(last, "item", "frozendict") == ["None"] * 2
        refused = f"answer {['not yet'] * len(OF_CLIENTS)}"
        assert refused in run_client(today, last, *OF_CLIENTS)
        stock.start(today, first)
        for leader in (last, first):
            stock.lead(leader)
            assert call(first, *NEW_VALUES) == ["not yet"] * len(NEW_VALUES)
        assert call(first, "plan", "limit") == ["None"] * 2
        for member in (first, last):
            assert call(member, "describe") == ["[{'count': 7}, {'tea': 2}]"]
            stock.snapshot(member)
        stock.wait_for_comparison()
        assert show() == f"[[[{{'count': 1}}]], {PLANNED}, {{'tea': 2}}]"

        stock.start(today, second, last)
        stock.wait_for_upgrade()
        assert call(last, *NEW_VALUES) == ["None"] * 3 + ["sent"] * 3
        assert call(last, "describe") == ["[Item(count=7), frozendict({'tea': 2})]"]
        rows = "[[{'count': 1}], [Item(count=1)]]"
        assert show() == f"[{rows}, {PLANNED}, frozendict({{'tea': 2}})]"
        assert "answer {'tea': 2}" in run_client(release, first)
        assert stock.log_lines(DIFFERS) == []


def test_a_refused_mark_whose_activation_is_only_in_the_log_opens_as_the_message_says(
    release, tmp_path, monkeypatch
):
    folder, expected = open_archive("0.13/unread_in_the_log", tmp_path)
    assert "start and stop that release once more with 0.13" in folder.read_refusal()
    folder.edit("unread", UNREAD_EDITS)
    assert "first open them with version 2" in folder.read_refusal()  # without that step

    folder.edit("unread", {})
    with monkeypatch.context() as patch:
        patch.setattr("harness.archives.folder.TODAY", release)
        folder.run("read", "read")  # the first of these lives ends with a clean stop
    folder.edit("unread", UNREAD_EDITS)
    assert folder.run("read,add") == [expected["read"], 1]
