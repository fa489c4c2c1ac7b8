"""A waiting task is converted by its age, or the release or the task is refused with the cure."""

from dataclasses import make_dataclass
from decimal import Decimal
from typing import Annotated, Any, Literal

import pytest

from harness.state.converted_shops import Price, shop_of, to_euros
from harness.state.reviewed_shops import make_task
from harness.state.senders import Senders
from harness.waiting import until
from rafthttp import ConfigError, Node, Removed, StateMachine, VersionError, Was, migration
from rafthttp.features.queues.arguments import TaskSignature
from rafthttp.features.queues.mark_ages import EarlierTypeError

pytestmark = pytest.mark.slow


def to_mills(cents):
    return cents * 10


Mills = Annotated[int, Was(int, convert=to_mills, version=2)]
Text = Annotated[str, Was(Decimal, convert=str)]


def with_task(*args, kind=int):
    """Return a cluster of version 1, in which a message for the task `bill` waits."""
    members = Senders(shop_of(kind))
    members.enqueue("bill", *args, version=1)
    return members


def test_a_task_gets_cents_as_euros_and_five_new_euros_as_they_are():
    members = with_task(450)
    task = make_task(Price)

    assert members.release(shop_of(Price, 2), task) == []
    members.enqueue(task, 5, version=2)

    assert members.read_tasks(task) == [(Decimal("4.5"),), (5,)]


@pytest.mark.parametrize("is_dead", [False, True])
@pytest.mark.parametrize("kind", [Decimal, int, Any])
def test_a_parameter_without_a_mark_fails_the_trial(kind, is_dead):
    members = with_task(450)
    if is_dead:
        members.fail_task("bill")

    (fault,) = members.release(shop_of(Price, 2), make_task(kind))

    assert fault.startswith(f"a {'dead letter' if is_dead else 'message'} waits for the task bill")
    assert "the meaning of value: give each that has changed a mark" in fault
    assert "write @node.task(version=2)" in fault
    assert ("rafthttp queue purge --dead task/bill" in fault) is is_dead


def test_the_version_of_a_task_lets_its_unmarked_values_pass():
    def bill(number: int, price: Price): ...

    members = with_task(7, 450)
    task = TaskSignature("bill", bill, version=2)

    assert members.release(shop_of(Price, 2), task) == []
    assert members.read_tasks(task) == [(7, Decimal("4.5"))]


def test_the_version_of_a_task_does_not_vouch_for_a_later_release():
    members = with_task(450)
    assert members.release(shop_of(Price, 2), make_task(int, version=2)) == []

    (fault,) = members.release(shop_of(Text, 3), make_task(int, version=2))

    assert "version 3 may have changed the meaning of value" in fault


def test_an_attribute_that_a_later_release_converts_is_in_doubt_for_the_earlier_one():
    def order(price, weight):
        return make_dataclass("Order", [("price", price), ("weight", weight)])

    first = order(int, int)
    members = with_task(first(450, 2), kind=first)
    second = order(Price, int)
    assert members.release(shop_of(second, 2), make_task(second)) == []
    third = order(Price, Annotated[int, Was(int, convert=to_mills, version=3)])

    (fault,) = members.release(shop_of(third, 3), make_task(third))

    assert "version 2 may have changed the meaning of Order.weight" in fault


def test_the_trial_names_every_parameter_for_which_the_tasks_version_would_vouch():
    def bill(tag: str, amount: Decimal): ...

    members = with_task("ann", 450)

    (fault,) = members.release(shop_of(Price, 2), TaskSignature("bill", bill))

    assert "the meaning of tag, amount:" in fault


def test_a_task_without_arguments_needs_no_version():
    members = with_task()

    assert members.release(shop_of(Price, 2), TaskSignature("bill", lambda: None)) == []


def test_a_unit_that_moves_to_a_new_name_is_not_given_to_a_bare_parameter():
    cents = Annotated[int, Removed(into="mills", convert=to_mills)]
    members = with_task(450, kind=make_dataclass("Order", [("price", int, 0)]))
    order = make_dataclass("Order", [("price", cents, 0), ("mills", int, 0)])

    (fault,) = members.release(shop_of(order, 2), make_task(int))

    assert "version 2 may have changed the meaning of value" in fault


@pytest.mark.parametrize("rewrites", [False, True])
def test_an_object_of_the_state_needs_no_version_unless_a_migration_rewrites_values(rewrites):
    order = make_dataclass("Order", [("price", int)])

    class Shop(shop_of(order, 2)):
        total: int = 0

        @migration(version=2)
        def add_up(self):
            self.total = self.value.price
            self.value.price *= 10 if rewrites else 1

    members = with_task([order(450)], kind=order)
    members.call(type(members.first.state).store, order(1))

    faults = members.release(Shop, make_task(list[order]))

    assert ["may have changed" in fault for fault in faults] == [True] * rewrites


@pytest.mark.parametrize("is_of_worker", [False, True])
@pytest.mark.parametrize("later", [Decimal, Text], ids=["deleted", "replaced"])
def test_the_version_of_a_task_does_not_excuse_a_mark_that_is_gone(later, is_of_worker):
    members = with_task(450)
    marked = make_task(Price)
    assert members.release(shop_of(Price, 2), *([] if is_of_worker else [marked])) == []
    if is_of_worker:
        members.note_marks(marked)

    members.deploy(shop_of(later, 3))

    with pytest.raises(EarlierTypeError, match=r"before version 2, .* is gone \(with to_euros\)"):
        members.read_tasks(make_task(later, version=3))


def test_a_mark_that_only_a_task_has_concerns_no_other_task_and_no_old_client():
    members = with_task(450, kind=str)
    members.enqueue("mail", 7, version=1)
    task = make_task(Mills)
    mail = TaskSignature("mail", lambda number: None)

    assert members.release(shop_of(str, 2), task, mail) == []
    members.enqueue("bill", 9, version=1)
    members.enqueue("bill", 50, version=2)

    assert members.read_tasks(task) == [(4500,), (90,), (50,)]
    assert members.read_tasks(mail) == [(7,)]
    with pytest.raises(VersionError, match=r"Client\(version="):
        members.enqueue("bill", 9)


def test_a_mark_of_a_task_whose_version_is_raised_again_does_not_convert_twice():
    members = Senders(shop_of(str))
    assert members.release(shop_of(str, 2), make_task(Mills)) == []
    members.enqueue("bill", 4500, version=2)
    raised = Annotated[int, Was(int, convert=to_mills, version=3)]

    (fault,) = members.release(shop_of(str, 3), make_task(raised))

    assert "value has had to_mills in version 2: give its mark version=2 again" in fault


Promoted = Annotated[
    Literal["gold", "platinum"],
    Was(Literal["silver", "gold"], convert={"silver": "gold", "gold": "platinum"}.get),
]


@pytest.mark.parametrize(("kind", "value"), [(Price, 450), (Promoted, "gold")])
def test_a_mark_that_only_a_task_has_needs_its_version(kind, value):
    members = with_task(value, kind=bytes)

    (fault,) = members.release(shop_of(bytes, 2), make_task(kind))

    assert "give the mark convert= and the version= of its release" in fault


def test_for_tasks_gets_the_earlier_values_and_no_later_one():
    kind = Annotated[Decimal, Was(int, for_tasks=to_euros)]

    class Shop(shop_of(kind, 2)):
        @migration(version=2)
        def convert(self): ...

    members = with_task(450)
    task = make_task(kind)
    assert members.release(Shop, task) == []
    assert members.read_tasks(task) == [(Decimal("4.5"),)]

    members.enqueue("bill", 5, version=2)
    with pytest.raises(EarlierTypeError, match="may be from before its mark"):
        members.read_tasks(task)


def test_the_messages_of_a_conversion_by_an_earlier_library_are_told_by_their_types():
    members = Senders(shop_of(int), library_version=18)
    members.deploy(shop_of(Price, 2))
    members.activate_as_earlier()
    members.apply(members.first.fsm.rules.upgrade(has_other_programs=False))

    members.enqueue("bill", 450)
    members.enqueue("bill", Decimal(5))

    assert members.read_tasks(make_task(Price)) == [(Decimal("4.5"),), (5,)]


@pytest.mark.parametrize("machine", [StateMachine, shop_of(str)])
def test_a_mark_of_a_later_version_than_the_program_is_refused(machine):
    with pytest.raises(TypeError, match="the task bill has a mark with version=2"):

        @Node(machine).task
        def bill(price: Mills): ...


def test_a_task_cannot_vouch_for_a_later_version():
    with pytest.raises(ConfigError, match="version"):
        Node(shop_of(str)).task(version=2)


async def test_a_running_task_records_the_marks_that_no_activation_has_seen():
    node = Node(shop_of(str, 2))

    @node.task
    async def bill(price: Mills): ...

    async with node:
        noted = await until(lambda: node.process.typed.fsm.cluster.task_marks, "the record")

    assert noted == {"bill": {"2": ["to_mills"]}}
