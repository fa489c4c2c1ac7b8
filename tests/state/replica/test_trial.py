"""A trial finds a migration that depends on the order of a set, or changes earlier values."""

from dataclasses import dataclass

import pytest

from harness.state.typed_members import Members
from rafthttp import StateMachine, migration
from rafthttp.interpreter.set_order import SetReversal
from rafthttp.state.encoding.schema import Step
from rafthttp.state.replica.trial import TrialOrder, find_differing_fields, try_activation

USES = {
    "list": (list, ["names"]),
    "loop": (lambda names: [name for name in names], ["names"]),  # noqa: C416
    "difference": (lambda names: list(names - {"eve"}), ["names"]),
    "first": (lambda names: [next(iter(names))], ["names"]),
    "sorted": (sorted, []),
    "count": (lambda names: [str(sum(map(len, names)))], []),
}


@pytest.mark.parametrize(("use", "differing"), USES.values(), ids=USES)
def test_two_trials_in_one_process_differ_if_the_order_of_a_set_matters(use, differing):
    class First(StateMachine):
        names: list[str] = ["ann", "bob"]  # noqa: RUF012

    class Second(First):
        version = 2

        @migration(version=2)
        def remove_repeats(self) -> None:
            self.names = use(set(self.names))

    members = Members(First)
    results = [
        try_activation(members.first.restarted(Second).fsm, TrialOrder(1, 1, reverses_sets=one))
        for one in (True, False)
    ]

    assert find_differing_fields(results) == differing
    assert [result.has_reversed_sets for result in results] == [True, False]
    assert list({"ann", "bob"}) == [*set.__iter__({"ann", "bob"})]


@pytest.mark.parametrize("size", [2, 3, 40])
def test_every_set_is_listed_in_another_order_and_keeps_its_items(size):
    # Unlike texts, these have the same hashes in every run.
    sets = [{(number, item) for item in range(size)} for number in range(1000)]
    orders = [list(values) for values in sets]

    with SetReversal().block():
        other_orders = [list(values) for values in sets]

    for order, other_order in zip(orders, other_orders, strict=True):
        assert other_order != order
        assert sorted(other_order) == sorted(order)


@pytest.mark.parametrize("change", [str.lower, list, lambda _: "C"], ids=["other", "none", "equal"])
def test_a_set_keeps_items_whose_hashes_a_migration_has_changed(change):
    @dataclass(unsafe_hash=True)
    class Tag:
        name: object

    tags = [Tag(name) for name in "ABC"]
    values = set(tags)
    for tag in tags:
        tag.name = change(tag.name)

    with SetReversal().block():
        listed = list(values)

    assert sorted(map(id, listed)) == sorted(map(id, tags))


@pytest.mark.parametrize(("field", "is_rewriting"), [("total", False), ("price", True)])
def test_only_a_trial_shows_that_a_migration_leaves_earlier_values_alone(field, is_rewriting):
    class First(StateMachine):
        price: int = 450

    class Second(First):
        version = 2
        total: int = 0

        @migration(version=2)
        def fill(self) -> None:
            setattr(self, field, 900)

    members = Members(First)
    members.deploy(Second)
    rules = members.first.fsm.rules

    assert rules.list_steps() == {"2": Step.EVERYTHING}
    assert ("2" in rules.list_steps(members.try_activation().findings)) is is_rewriting
