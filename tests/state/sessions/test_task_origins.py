"""A task may repeat its own `call_once` with converted arguments, and no other call may."""

import asyncio
import io
from contextlib import contextmanager
from dataclasses import make_dataclass
from decimal import Decimal
from typing import Annotated, Any

import pytest

from harness.state.converted_shops import ORDER_MAKERS, Name, Price
from harness.state.keyed_callers import Cluster
from rafthttp import Removed, RequestReusedError, ResultUnavailableError, StateMachine, Was, command
from rafthttp.features.queues.arguments import TaskSignature, write_body
from rafthttp.features.queues.converted_arguments import ConversionWatch
from rafthttp.raft.runtime.commands.fsm_calls import RefusedCommand
from rafthttp.state.replica import typed_sessions
from rafthttp.state.sessions import envelope
from rafthttp.state.sessions.snapshot import TableSnapshot, split
from rafthttp.state.sessions.task_origins import calling_as_task

EUROS = Decimal("4.5")
APPLIED = "the first call is applied, and its result is from before the conversion"


def shop_with(kind, number):
    class Shop(StateMachine):
        version = number
        booked: list[kind]

        @command
        def book(self, value: kind, seat: int = 0, extra: Any = None) -> kind:
            self.booked.append(value)
            return value

        @command
        def refund(self, value: kind, seat: int = 0, extra: Any = None) -> kind:
            self.booked.remove(value)
            return value

    return Shop


class Site:
    """A shop whose task `bill` has one parameter, which has the type of the booked values."""

    def __init__(self, kind, value, way):
        self.kind = kind
        self.shop = shop_with(kind, 1)
        self.cluster = Cluster(self.shop)
        self.body = write_body([value], {})
        self.way = way

    def release(self, kind):
        self.kind = kind
        self.shop = shop_with(kind, self.shop.version + 1)
        self.cluster.deploy(self.shop)
        self.cluster.activate()

    @contextmanager
    def attempt(self, message=1):
        """Run a block as an attempt of the task, and yield its argument."""

        def bill(value: self.kind): ...

        rules = self.cluster.first.fsm.rules.of[""]
        watch = ConversionWatch()
        (value,) = TaskSignature("bill", bill, version=self.shop.version).read(
            self.body, rules.table, fit=rules.fit, watch=watch
        )
        with calling_as_task("task/bill", message, watch.checksum):
            yield value

    async def call(self, *args, name="book"):
        try:
            return await getattr(self.cluster, self.way)("key", getattr(self.shop, name), *args)
        except RefusedCommand as refused:
            raise refused.args[0] from None
        except ResultUnavailableError:
            return APPLIED

    async def book(self, message=1):
        with self.attempt(message) as value:
            return await self.call(value)

    @property
    def booked(self):
        return self.cluster.first.fsm.application.booked


@pytest.fixture(params=["task", "client"])
def way(request):
    return request.param


@pytest.fixture
def site(way):
    """The task has booked 450 cents, and a release has turned these into euros."""
    site = Site(int, 450, way)
    assert asyncio.run(site.book()) == 450
    site.release(Price)
    yield site
    assert len(site.booked) == 1


async def test_the_task_learns_that_its_first_call_is_applied(site):
    for _ in range(2):
        with site.attempt() as price:
            assert [await site.call(price), await site.call(price)] == [APPLIED, APPLIED]
    assert site.booked == [EUROS]


async def test_another_message_of_the_task_is_refused(site):
    with pytest.raises(RequestReusedError):
        await site.book(message=2)


async def test_a_view_is_refused(site):
    with pytest.raises(RequestReusedError):
        await site.call(EUROS)


async def test_another_command_of_the_task_is_refused(site):
    with site.attempt() as price, pytest.raises(RequestReusedError):
        await site.call(price, name="refund")


async def test_a_call_that_differs_in_an_unchanged_argument_is_refused(site):
    with site.attempt() as price, pytest.raises(RequestReusedError):
        await site.call(price, 7)


async def test_a_second_call_with_the_key_of_the_first_is_refused(site):
    with site.attempt() as price:
        assert await site.call(price) == APPLIED
        with pytest.raises(RequestReusedError):
            await site.call(2 * price)


async def test_a_task_is_refused_if_a_view_has_made_the_first_call(way):
    site = Site(int, 450, way)
    await site.call(450)
    site.release(Price)
    with pytest.raises(RequestReusedError):
        await site.book()


async def test_a_task_is_refused_if_both_attempts_have_the_same_arguments(way):
    site = Site(int, 450, way)
    site.release(Price)
    await site.book()
    with site.attempt() as price, pytest.raises(RequestReusedError):
        await site.call(2 * price)


async def test_two_attempts_with_one_conversion_must_agree_in_the_types_of_their_parts(way):
    site = Site(int, 450, way)
    site.release(Price)
    with site.attempt() as price:
        await site.call(price, 0, "by card")
    with site.attempt() as price, pytest.raises(RequestReusedError):
        await site.call(price, 0, 7)


async def test_a_task_is_refused_if_the_release_has_not_converted_its_arguments(way):
    site = Site(int | None, None, way)
    with site.attempt():
        await site.call(450)
    site.release(Price | None)
    with site.attempt(), pytest.raises(RequestReusedError):
        await site.call(EUROS)


async def test_an_origin_is_not_stored_under_the_rules_from_before_origins(way, monkeypatch):
    site = Site(int, 450, way)
    with monkeypatch.context() as patch:
        patch.setattr(typed_sessions, "TASK_ORIGINS_SINCE", 1000)
        await site.book()
    site.release(Price)
    with pytest.raises(RequestReusedError):
        await site.book()


async def test_a_task_repeats_its_call_between_two_later_releases(way):
    text = Annotated[str, Was(int, convert=str)]
    first, second, third = (
        make_dataclass("Order", [("price", price), ("seat", seat)])
        for price, seat in [(int, int), (Price, int), (Price, text)]
    )
    site = Site(first, first(450, 7), way)
    site.release(second)
    await site.book()
    site.release(third)
    assert await site.book() == APPLIED
    assert site.booked == [third(EUROS, "7")]


async def test_a_converted_value_may_stand_where_any_type_is_allowed(way):
    site = Site(int, 450, way)
    with site.attempt() as price:
        await site.call(price, 0, {"price": price, "note": "a"})
    site.release(Price)
    with site.attempt() as price:
        assert await site.call(price, 0, {"price": price, "note": "a"}) == APPLIED
    with site.attempt() as price, pytest.raises(RequestReusedError):
        await site.call(price, 0, {"price": price, "note": "b"})


@pytest.mark.parametrize("form", ORDER_MAKERS)
async def test_a_task_repeats_its_call_after_a_split_and_a_new_type(form, way):
    make = ORDER_MAKERS[form]
    first = make(int, seat=str, name=str)
    second = make(Price, seat=str, first=str, last=str, name=Name)
    site = Site(list[first], [first(price=450, seat="A1", name="Ann Lee")], way)
    await site.book()
    site.release(list[second])
    converted = [second(price=EUROS, seat="A1", first="Ann", last="Lee")]
    assert await site.book() == APPLIED
    assert site.booked == [converted]


@pytest.mark.parametrize("form", sorted(ORDER_MAKERS.keys() - {"typed dictionary"}))
async def test_a_call_that_differs_in_an_unchanged_attribute_is_refused(form, way):
    first, second = (ORDER_MAKERS[form](kind, seat=str) for kind in (int, Price))
    site = Site(list[first], [first(price=450, seat="A1")], way)
    await site.book()
    site.release(list[second])
    with site.attempt(), pytest.raises(RequestReusedError):
        await site.call([second(price=EUROS, seat="B2")])


async def test_a_call_with_more_parts_than_an_origin_holds_is_refused(way):
    notes = [(f"note_{number}", int, 0) for number in range(70)]
    first, second = (make_dataclass("Order", [("price", kind), *notes]) for kind in (int, Price))
    site = Site(first, first(450, *range(1, 71)), way)
    await site.book()
    site.release(second)
    with pytest.raises(RequestReusedError):
        await site.call(second(EUROS, *range(1, 70), 999))
    assert len(site.booked) == 1


async def test_a_call_that_differs_in_a_very_deep_value_is_refused(way):
    def nest(value):
        return [[[[[[[[[[value]]]]]]]]]]

    first, second = (
        make_dataclass("Order", [("price", kind), ("notes", list)]) for kind in (int, Price)
    )
    site = Site(first, first(450, nest("window")), way)
    await site.book()
    site.release(second)
    with pytest.raises(RequestReusedError):
        await site.call(second(EUROS, nest("aisle")))


async def test_a_task_repeats_its_call_in_a_new_unit(way):
    minutes = Annotated[int, Removed(into="seconds", convert=lambda minutes: 60 * minutes)]
    first = make_dataclass("Rental", [("minutes", int, 0)])
    second = make_dataclass("Rental", [("minutes", minutes, 0), ("seconds", int, 0)])
    site = Site(first, first(2), way)
    await site.book()
    site.release(second)
    assert await site.book() == APPLIED
    assert site.booked == [second(seconds=120)]


async def test_a_snapshot_keeps_the_origin(site):
    sessions = site.cluster.sessions
    data = io.BytesIO()
    TableSnapshot(sessions._table, site.cluster.first.fsm.snapshot()).persist(data)
    assert data.getvalue()[len(envelope.MAGIC)] == 3
    table, _ = split(io.BytesIO(data.getvalue()))
    assert table._keys_size == sessions._table._keys_size
    sessions.adopt(table)
    assert await site.book() == APPLIED
