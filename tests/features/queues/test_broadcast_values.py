"""A subscriber gets the values of its own version, under its own names, or else a gap."""

from dataclasses import make_dataclass
from decimal import Decimal
from typing import Annotated

import pytest

from harness.state.converted_shops import ORDER_MAKERS, Price, shop_of
from harness.state.senders import Senders
from rafthttp import MissedBroadcastsError, Node, Removed, Renamed, Was
from rafthttp.features.queues import calls
from rafthttp.features.queues.arguments import write_body
from rafthttp.features.queues.broadcast_values import (
    OtherVersionError,
    build_value_reader,
    write_broadcast,
)
from rafthttp.state.sessions.client_versions import UNDECLARED, Versions
from rafthttp.state.values.packing import pack, unpack

CLASS_MAKERS = {form: make for form, make in ORDER_MAKERS.items() if form != "typed dictionary"}


@pytest.mark.parametrize(
    ("subscriber", "is_heard"),
    [((1, 1), False), ((1, 2), True), ((3, 3), True), ((3, 4), True), ((4, 4), False)],
)
def test_a_subscriber_must_share_a_version_with_the_publisher(subscriber, is_heard):
    body = write_broadcast(450, Versions(oldest=2, version=3))
    read = build_value_reader(int)

    if is_heard:
        assert read(body, Versions(*subscriber)) == 450
    else:
        with pytest.raises(OtherVersionError, match="is of version 3"):
            read(body, Versions(*subscriber))


@pytest.mark.slow
def test_a_subscriber_without_a_version_goes_on_until_a_release_converts():
    members = Senders(shop_of(int))
    assert members.release(shop_of(int, 2)) == []
    earlier = members.publish(450, version=2)
    assert members.hear(earlier, int) == 450

    assert members.release(shop_of(Price, 3)) == []

    with pytest.raises(OtherVersionError, match=r"Client\(version="):
        members.hear(members.publish(5, version=3), int)
    for version in (None, 2, 3):
        with pytest.raises(OtherVersionError, match="from before a release"):
            members.hear(earlier, int, version)


@pytest.mark.slow
def test_new_code_gets_no_broadcast_of_the_previous_library_before_its_activation():
    members = Senders(shop_of(int))
    cents = (1, "app/prices", write_body([450], {}))
    assert members.hear(cents, int, version=1) == 450

    members.deploy(shop_of(Price, 2))

    with pytest.raises(OtherVersionError):
        members.hear(cents, Decimal, version=2)


def test_an_old_subscriber_does_not_read_the_default_of_a_moved_attribute():
    cents = Annotated[int, Removed(into="mills", convert=lambda cents: cents * 10, version=2)]
    old = make_dataclass("Order", [("price", int, 0)])
    new = make_dataclass("Order", [("price", cents, 0), ("mills", int, 0)])
    body = write_broadcast(new(mills=4500), Versions(2, 2))

    for versions in (Versions(1, 1), UNDECLARED):
        with pytest.raises(OtherVersionError):
            build_value_reader(old)(body, versions)


def test_a_mark_tells_a_subscriber_without_a_version_that_a_publisher_is_older():
    mills = Annotated[int, Was(int, convert=lambda cents: cents * 10, version=2)]

    with pytest.raises(OtherVersionError):
        build_value_reader(mills)(write_broadcast(450, Versions(1, 1)))


@pytest.mark.parametrize("value", [450, Decimal("4.5"), [[1], [2]]], ids=repr)
@pytest.mark.parametrize("make", CLASS_MAKERS.values(), ids=CLASS_MAKERS)
def test_subscribers_of_three_releases_read_a_renamed_attribute(make, value):
    kind = type(value) if type(value) is not list else list[list[int]]
    first = make(kind | str, cost=kind | str)
    marked = make(kind | str, amount=Annotated[kind | str, Renamed("cost")])
    clean = make(kind | str, amount=kind | str)
    body = write_broadcast(marked(price=value, amount=value))

    assert build_value_reader(first)(body) == first(price=value, cost=value)
    for later in (marked, clean):
        assert build_value_reader(later)(body) == later(price=value, amount=value)


def test_an_old_subscriber_follows_a_name_that_has_passed_to_another_attribute():
    old = make_dataclass("Order", [("price", int, 0), ("total", int, 0)])
    net, price = Annotated[int, Renamed("price")], Annotated[int, Renamed("total")]
    new = make_dataclass("Order", [("net", net, 0), ("price", price, 0)])
    body = write_broadcast(new(net=100, price=119))

    assert build_value_reader(old)(body) == old(price=100, total=119)
    assert build_value_reader(new)(body) == new(net=100, price=119)


def test_of_the_two_bodies_of_the_previous_release_a_subscriber_reads_the_published_one():
    make = ORDER_MAKERS["model"]
    *values, parts = unpack(write_body([make(int)(price=450)], {}))
    published = write_body([make(Decimal)(price=Decimal("4.505"))], {})
    second = {"body": published, "attributes": [], "is_reversible": True, "is_published": True}
    body = pack([*values, parts | {".bodies": second}])

    for kind in (Price, Decimal):
        assert build_value_reader(make(kind))(body).price == Decimal("4.505")


async def test_a_subscription_reports_another_version_as_a_gap_and_goes_on():
    async with Node(shop_of(int, 2)) as node, node.subscribe("prices", int) as prices:
        await node._send_message(calls.publish("app/prices", write_broadcast(450, Versions(1, 1))))
        await node.publish("prices", 5)

        with pytest.raises(MissedBroadcastsError, match="is of version 1"):
            await anext(prices)
        assert await anext(prices) == 5
