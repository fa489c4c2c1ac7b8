"""An unchanged class rolls although today's code reads more of it, and new values wait for that."""

import pytest

from harness.releases.clusters import APPLICATIONS, DIFFERS, TypedCluster

pytestmark = [pytest.mark.wide, pytest.mark.timeout(600)]

NEW_VALUES = ("item", "sentinel", "frozendict", "task")
PLANNED = "[{'name': 'top', 'left': 2}], {'team': {'travel': 5}}, 7"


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

        stock.start(release)
        assert call(last, "item", "frozendict") == ["None"] * 2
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
        assert call(last, *NEW_VALUES) == ["None", "None", "None", "enqueued"]
        assert call(last, "describe") == ["[Item(count=7), frozendict({'tea': 2})]"]
        rows = "[[{'count': 1}], [Item(count=1)]]"
        assert show() == f"[{rows}, {PLANNED}, frozendict({{'tea': 2}})]"
        environment = stock.environment(release, first) | release.environment(
            tmp_path, APPLICATIONS
        )
        assert "answer {'tea': 2}" in release.run(environment, "stock")
        assert stock.log_lines(DIFFERS) == []
