"""The marks of the state also convert a waiting task by its age, or the release is refused."""

from decimal import Decimal
from typing import Annotated, Literal

import pytest

from harness.state.converted_shops import to_euros
from harness.state.reviewed_shops import Deployment
from harness.state.typed_members import Members
from rafthttp import StateMachine, Was, command

pytestmark = pytest.mark.slow

OldPlan = Literal["silver", "gold"]
UPGRADED = {"silver": "gold", "gold": "platinum"}


def was(kind, earlier, convert, version=2):
    return Annotated[kind, Was(earlier, convert=convert, version=version)]


Plan = was(Literal["gold", "platinum"], OldPlan, UPGRADED.__getitem__)
Tidy = was(Literal["open", "closed"], str, lambda text: text.strip().lower())
Seconds = was(int, int, lambda minutes: minutes * 60)
Price = was(Decimal, int, to_euros)


@pytest.mark.parametrize(
    ("earlier", "kind", "old", "converted", "new"),
    [
        (OldPlan, Plan, "gold", "platinum", "gold"),
        (str, Tidy, "Open ", "open", "closed"),
        (int, Seconds, 2, 120, 2),
    ],
    ids=["literal", "text", "unit"],
)
def test_only_a_task_from_before_the_mark_is_converted(earlier, kind, old, converted, new):
    shop = Deployment(earlier)
    shop.enqueue(old)
    shop.release(kind)
    shop.enqueue(new)
    assert shop.read_tasks() == [converted, new]

    shop.release(kind)

    assert shop.read_tasks() == [converted, new]


def test_a_task_that_waits_through_two_changes_is_refused_if_the_first_mark_is_gone():
    shop = Deployment(int)
    shop.enqueue(450)
    shop.release(Price)

    (fault,) = shop.try_release(was(str, Decimal, str, 3)).faults

    assert "waits for the task bill" in fault


def test_a_release_that_converts_only_a_result_has_a_trial_for_the_waiting_tasks():
    def shop(number, kind):
        class Shop(StateMachine):
            version = number

            @command
            def quote(self) -> kind: ...

        return Shop

    members = Members(shop(1, int))
    members.deploy(shop(2, Price))

    assert members.first.fsm.rules.needs_trial
