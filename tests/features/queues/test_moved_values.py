"""A task or a broadcast from before a release gets its moved values, or fails with the cause."""

import decimal
from dataclasses import dataclass
from decimal import Decimal
from typing import Annotated

import pytest

from harness.state.converted_shops import ORDER_MAKERS, Name, Price, shop_of
from harness.state.typed_members import Members
from rafthttp import Removed, VersionError, Was, migration
from rafthttp.features.queues.arguments import TaskSignature, write_body
from rafthttp.features.queues.broadcast_values import build_value_reader, write_broadcast
from rafthttp.features.queues.mark_ages import EarlierTypeError
from rafthttp.features.queues.task_versions import Age, add_age
from rafthttp.features.queues.unserved import UnservedWatch
from rafthttp.state.encoding.context import DecimalSettings

EUROS = Decimal("12.5")
make_dataclass = ORDER_MAKERS["dataclass"]


def with_waiting_task(kind, value, **options):
    shop = shop_of(kind)
    members = Members(shop, **options)
    members.call(shop.store, value)
    members.call(shop.remind)
    return members


def last_body(members):
    return list(members.first.fsm.cluster.message_queues["task/remind"].waiting.values())[-1].body


def read(members, task, body):
    rules = members.first.fsm.rules.of[""]
    return TaskSignature("remind", task).read(body, rules.table, fit=rules.fit)


def task_of(kind):
    def remind(order: kind): ...

    return remind


@pytest.mark.parametrize("make", ORDER_MAKERS.values(), ids=ORDER_MAKERS)
def test_a_message_is_converted_until_the_marks_are_deleted(make):
    first = make(int, name=str)
    second = make(Price, first=str, last=str, name=Name)
    clean = make(Decimal, first=str, last=str)
    old = first(price=1250, name="Ann Lee")
    new = {"price": EUROS, "first": "Ann", "last": "Lee"}
    members = with_waiting_task(first, old)
    old_bodies = [last_body(members), write_body([old], {})]
    shop = shop_of(second, 2)
    members.deploy(shop)
    for body in old_bodies:
        assert read(members, task_of(second), body) == (second(**new),)
    members.activate()
    members.call(shop.remind)
    new_bodies = [last_body(members), add_age(write_body([second(**new)], {}), Age(2, True))]
    for body in old_bodies + new_bodies:
        assert read(members, task_of(second), body) == (second(**new),)
    members.deploy(shop_of(clean, 2))
    for body in new_bodies:
        assert read(members, task_of(clean), body) == (clean(**new),)
    for body in old_bodies:
        with pytest.raises(EarlierTypeError, match=r"has moved Order\.name"):
            read(members, task_of(clean), body)


def test_a_task_must_name_an_attribute_that_a_migration_moves():
    first = make_dataclass(int, name=str)
    second = make_dataclass(int, first=str, name=Annotated[str, Removed(into="first")])

    class Shop(shop_of(second, 2)):
        @migration(version=2)
        def move(self):
            self.value.first = self.value.name

    def reads_new(order: second):
        return order.first

    def reads_both(order: second):
        return order.first or order.name

    members = with_waiting_task(first, first(1, "Ann"))
    body = last_body(members)
    members.deploy(Shop)
    (fault,) = members.try_activation().faults
    assert "a message waits for the task remind, and Order.name has a value" in fault
    assert read(members, task_of(second), body) == (second(1, name="Ann"),)
    with pytest.raises(EarlierTypeError, match=r"Order\.name"):
        read(members, reads_new, body)
    members.first.fsm.cluster.message_queues["task/remind"].waiting.clear()
    members.activate()
    assert reads_both(*read(members, reads_both, body)) == "Ann"
    with pytest.raises(EarlierTypeError, match=r"Order\.name"):
        read(members, reads_new, body)


def test_a_lazy_import_that_fails_refuses_a_task_only_if_an_attribute_has_moved():
    helpers = {"__name__": "helpers"}
    exec("lazy import absent\ndef send(order): absent.send(order)", helpers)
    send = helpers["send"]
    dropped = make_dataclass(int, name=Annotated[str, Removed()])
    moved = make_dataclass(int, first=str, name=Annotated[str, Removed(into="first")])

    def takes_dropped(order: dropped):
        send(order)

    def takes_moved(order: moved):
        send(order)

    members = Members(shop_of(int))
    body = write_body([make_dataclass(int, name=str)(1, "Ann")], {})
    assert read(members, takes_dropped, body)[0].price == 1
    with pytest.raises(EarlierTypeError, match=r"reads Order\.name, because the import of absent"):
        read(members, takes_moved, body)


def test_the_parameters_of_a_task_are_converted():
    def remind(prices: list[Price], name: Name = "", first: str = "", last: str = ""): ...

    members = Members(shop_of(int))
    body = write_body([[1250], "Ann Lee"], {})
    assert read(members, remind, body) == ([EUROS], "", "Ann", "Lee")
    with pytest.raises(EarlierTypeError, match="first has another"):
        read(members, remind, write_body([[], "Ann Lee", "Bob"], {}))


def test_a_task_must_use_a_parameter_that_has_moved():
    def reads_new(name: Annotated[str, Removed(into="first")] = "", first: str = ""):
        return first

    def reads_both(name: Annotated[str, Removed(into="first")] = "", first: str = ""):
        return first or name

    members = Members(shop_of(int))
    assert read(members, reads_both, write_body(["Ann"], {})) == ("Ann", "")
    with pytest.raises(EarlierTypeError, match="name has a value"):
        read(members, reads_new, write_body(["Ann"], {}))


def test_for_tasks_comes_before_convert():
    task = task_of(Annotated[str, Was(int, convert=str, for_tasks=hex)])
    assert read(Members(shop_of(int)), task, write_body([16], {})) == ("0x10",)


def test_a_broadcast_is_converted_with_the_precision_of_commands():
    body = write_body([make_dataclass(int, name=str)(1250, "Ann Lee")], {})
    second = make_dataclass(Price, first=str, last=str, name=Name)
    with decimal.localcontext(prec=2):
        assert build_value_reader(second)(body, decimals=DecimalSettings()) == second(
            EUROS, "Ann", "Lee"
        )


def test_a_task_without_a_process_is_logged_after_a_minute_and_then_rarely(caplog):
    state = with_waiting_task(int, 1).first.fsm.cluster
    watch = UnservedWatch("n1")
    for seconds, count in [(0, 0), (59, 0), (60, 1), (659, 1), (660, 2)]:
        watch.look(state, seconds)
        assert caplog.text.count("no process has the task 'remind'") == count
    state.message_queues["task/remind"].consumers = 1
    watch.look(state, 2000)
    assert caplog.text.count("no process has") == 2


def test_none_in_a_moved_item_is_a_value_only_before_the_move():
    mark = Removed(into="label", convert=lambda name: "nobody" if name is None else name)
    first = ORDER_MAKERS["named tuple"](int, name=str | None)
    second = ORDER_MAKERS["named tuple"](int, name=Annotated[str | None, mark], label=str)
    members = with_waiting_task(first, first(1, None))
    earlier = last_body(members)
    shop = shop_of(second, 2)
    members.deploy(shop)
    members.activate()
    members.call(shop.store, second(1))
    members.call(shop.remind)
    assert read(members, task_of(second), earlier) == (second(1, label="nobody"),)
    assert read(members, task_of(second), last_body(members)) == (second(1),)


@pytest.mark.parametrize("form", ["dataclass", "model"])
def test_an_old_subscriber_without_a_version_does_not_take_euros_for_cents(form):
    make = ORDER_MAKERS[form]
    body = write_broadcast(make(Price)(price=Decimal(5)))
    with pytest.raises(TypeError, match="price"):
        build_value_reader(make(int))(body)


@pytest.mark.parametrize("make", ORDER_MAKERS.values(), ids=ORDER_MAKERS)
def test_during_a_merge_a_new_subscriber_gets_each_shape_as_it_was_published(make):
    part = Annotated[str, Removed(into="phone")]
    first = make(int, prefix=str, number=str)
    second = make(int, prefix=part, number=part, phone=str)
    earlier = {"price": 1, "prefix": "+44", "number": "7"}
    merged = second(price=1, phone="+447")
    read_value = build_value_reader(second)
    assert read_value(write_broadcast(first(**earlier))) == second(**earlier)
    assert read_value(write_broadcast(second(**earlier))) == second(**earlier)
    assert read_value(write_broadcast(merged)) == merged


def activate_in_doubt(members):
    """Activate a release as raft-http 0.12 did if a migration may have moved a removed value."""
    rules = members.first.fsm.rules.of[""]
    description = rules.description()
    removed = sorted(rules.fit.pending["Order"])
    description.maybe_moved = {"Order": removed}
    description.added_with = {"Order": dict.fromkeys(removed, rules.fit.added_parts("Order"))}
    rules.description = lambda: description
    members.activate_as_earlier()


def migrated_by_steps(kind, step):
    """Return a release whose migration takes its helper from a list, which no search follows."""
    steps = [step]

    class Shop(shop_of(kind, 2)):
        @migration(version=2)
        def move(self):
            for one in steps:
                self.value = one(self.value)

    return Shop


@pytest.mark.parametrize("make", ORDER_MAKERS.values(), ids=ORDER_MAKERS)
def test_a_task_keeps_a_value_that_has_maybe_moved_and_is_never_refused(make):
    first = make(int, name=str)
    second = make(int, first=str, name=Annotated[str, Removed])
    clean = make(int, first=str)

    def move(order):
        return second(price=1, first=order["name"] if type(order) is dict else order.name)

    def reads_new(order: second):
        return order.first

    old = first(price=1, name="Ann")
    members = with_waiting_task(first, old, library_version=18)
    bodies = [last_body(members), write_body([old], {})]
    shop = migrated_by_steps(second, move)
    members.deploy(shop)
    activate_in_doubt(members)
    members.call(shop.remind)
    assert read(members, reads_new, last_body(members)) == (second(price=1, first="Ann"),)
    members.deploy(shop_of(second, 3, migrated=2))  # it has the mark, but not the migration
    members.activate_as_earlier()
    for body in bodies:
        assert read(members, reads_new, body) == (second(price=1, name="Ann"),)
    members.deploy(shop_of(clean, 3, migrated=2))
    for body in bodies:
        assert read(members, task_of(clean), body) == (clean(price=1),)


@pytest.mark.parametrize("make", ORDER_MAKERS.values(), ids=ORDER_MAKERS)
def test_a_command_refuses_a_value_that_has_maybe_moved_and_does_not_drop_it(make):
    first = make(int, name=str)
    second = make(int, name=Annotated[str, Removed])
    members = with_waiting_task(first, first(price=1, name="Ann"), library_version=18)
    shop = migrated_by_steps(second, lambda order: order)
    members.deploy(shop)
    activate_in_doubt(members)
    (order,) = read(members, task_of(second), last_body(members))
    with pytest.raises(VersionError, match=r"removed Order\.name"):
        members.call(shop.store, order)
    assert order == second(price=1, name="Ann")


def test_a_mark_that_says_dropped_later_ends_the_doubt():
    first = make_dataclass(int, name=str)
    second = make_dataclass(int, name=Annotated[str, Removed])
    declared = make_dataclass(int, name=Annotated[str, Removed(dropped=True)])
    members = with_waiting_task(first, first(1, "Ann"), library_version=18)
    members.deploy(migrated_by_steps(second, lambda order: order))
    activate_in_doubt(members)
    assert read(members, task_of(second), last_body(members)) == (second(1, "Ann"),)
    members.deploy(shop_of(declared, 2, migrated=2))
    assert read(members, task_of(declared), last_body(members)) == (declared(1),)


def test_a_value_that_has_maybe_moved_may_have_a_class_that_nothing_else_uses():
    @dataclass
    class Address:
        city: str

    first = make_dataclass(int, home=Address | str)
    second = make_dataclass(int, home=Annotated[Address | str, Removed])
    members = with_waiting_task(first, first(1, Address("Leeds")), library_version=18)
    members.deploy(migrated_by_steps(second, lambda order: order))
    activate_in_doubt(members)
    assert read(members, task_of(second), last_body(members)) == (second(1, Address("Leeds")),)


def test_a_reader_may_lack_a_retyped_attribute_that_has_its_default():
    make_model = ORDER_MAKERS["model"]
    with_tip = make_model(int, tip=Annotated[bytes | str, Was(int, convert=str)])
    without_tip = make_model(int)
    body = write_broadcast(with_tip(price=1))
    assert build_value_reader(without_tip)(body) == without_tip(price=1)
