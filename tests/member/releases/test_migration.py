"""A cluster tries a migration before it logs it, and calls go on if the trial fails."""

import asyncio
import logging
import re
import threading
import time
import uuid
from decimal import Decimal

import pytest

from harness.servers.typed_nodes import TypedNodes
from harness.state.marked_shops import CleanOrder, CleanShop, FirstShop, MarkedShop
from harness.waiting import until
from rafthttp import migration
from rafthttp.raft.errors import ReplicaFailedError, VersionError
from rafthttp.testing import open_backup


class Raising(MarkedShop):
    @migration(version=2)
    def to_decimal(self) -> None:
        self.total = Decimal("secret " + self.orders[0].customer)


class Hanging(MarkedShop):
    @migration(version=2, timeout=0.3)
    def to_decimal(self) -> None:
        time.sleep(60)


class Spinning(MarkedShop):
    @migration(version=2, timeout=0.3)
    def to_decimal(self) -> None:
        while self.orders:
            pass


class Exiting(MarkedShop):
    @migration(version=2)
    def to_decimal(self) -> None:
        raise SystemExit


class Random(MarkedShop):
    @migration(version=2)
    def to_decimal(self) -> None:
        MarkedShop.to_decimal(self)
        self.by_customer[str(uuid.uuid4())] = []


class Unordered(MarkedShop):
    @migration(version=2)
    def to_decimal(self) -> None:
        MarkedShop.to_decimal(self)
        self.by_customer = {name: [] for name in {"ann", "bob"}}  # noqa: PLC0208


class Forgetful(MarkedShop):
    @migration(version=2)
    def to_decimal(self) -> None:
        self.total = Decimal(self.total)


class Unkept(MarkedShop):
    @migration(version=2)
    def to_decimal(self) -> None:
        MarkedShop.to_decimal(self)
        self.by_customer["lock"] = threading.Lock()


FAULTS = {
    Raising: r"to_decimal\(\) raised InvalidOperation .*test_migration\.py, line \d+",
    Hanging: "has not ended within 0.3 s",
    Spinning: "has not ended within 0.3 s",
    Exiting: "raised SystemExit",
    Random: "different values in by_customer",
    Unordered: "different values in by_customer",
    Forgetful: "price still has the type int in 1 object",
    Unkept: "by_customer",
}


async def deploy(nodes, machine):
    for number in list(nodes.running):
        await nodes.stop(number)
        await nodes.start(number, machine)


async def detail(node):
    return (await node.overview()).detail


async def until_detail(node, words):
    async with asyncio.timeout(30):
        while words not in (text := await detail(node)):  # noqa: ASYNC110
            await asyncio.sleep(0.05)
    return text


def is_migrated(nodes):
    return all(type(node.state.total) is Decimal for node in nodes.running.values())


async def test_a_rolling_deployment_migrates_without_a_failed_call(tmp_path):
    async with TypedNodes(tmp_path, FirstShop) as nodes:
        await nodes.running[0].call(FirstShop.add, "ann", 3, "555")
        for number in (0, 1):
            await nodes.stop(number)
            await nodes.start(number, MarkedShop)
        new = nodes.running[0]
        assert (await new.read()).total == 3
        assert "n3" in await until_detail(new, "new release")
        numbers = [0]

        async def order():
            while True:
                numbers.append(await new.call(MarkedShop.place, "bob", 1))

        ordering = asyncio.create_task(order())
        await nodes.stop(2)
        await nodes.start(2, MarkedShop)
        await until(lambda: is_migrated(nodes), "the migration")
        count = len(numbers)
        await until(lambda: len(numbers) > count or ordering.done(), "a further call")
        assert not ordering.done()
        ordering.cancel()

        assert numbers == list(range(len(numbers)))
        with pytest.raises(VersionError, match="removed"):
            await new.call(MarkedShop.add_coupon, "may")
        await deploy(nodes, CleanShop)
        for node in nodes.running.values():
            shop = await node.read()
            assert shop.orders[0] == CleanOrder("ann", Decimal(3))
            assert shop.by_customer["bob"] == list(range(1, len(shop.orders)))

    (backup,) = tmp_path.glob("*/migrations/*")
    assert open_backup(FirstShop, backup).items[0].fax == "555"
    assert open_backup(MarkedShop, backup).by_customer["ann"] == [0]
    with pytest.raises(ReplicaFailedError, match="first open them with version 2"):
        open_backup(CleanShop, backup)


@pytest.mark.parametrize("size", [1, 3])
async def test_the_first_read_after_a_start_of_all_members_has_the_new_shape(tmp_path, size):
    async with TypedNodes(tmp_path, FirstShop, size) as nodes:
        await nodes.running[0].call(FirstShop.add, "ann", 3)
        for number in range(size):
            await nodes.stop(number)

        async def start_and_read(number):
            node = await nodes.start(number, MarkedShop)
            return dict((await node.read()).by_customer)

        assert await asyncio.gather(*map(start_and_read, range(size))) == [{"ann": [0]}] * size


@pytest.mark.parametrize("machine", FAULTS, ids=lambda machine: machine.__name__)
@pytest.mark.parametrize("size", [1, pytest.param(3, marks=pytest.mark.slow)])
async def test_a_failed_trial_leaves_calls_going_on_and_the_way_back(
    tmp_path, caplog, machine, size
):
    caplog.set_level(logging.ERROR)
    async with TypedNodes(tmp_path, FirstShop, size) as nodes:
        await nodes.running[0].call(FirstShop.add, "ann", 3)
        await deploy(nodes, machine)
        node = nodes.running[0]

        assert (await node.read()).total == 3
        text = await until_detail(node, "its trial has failed")
        assert await node.call(MarkedShop.place, "bob", 4, "555") == 1

        await deploy(nodes, FirstShop)
        assert (await nodes.running[0].read()).items[1].fax == "555"
    assert re.search(FAULTS[machine], text), text
    assert re.search(FAULTS[machine], caplog.text)
    assert "secret" not in text
    assert not list(tmp_path.glob("*/migrations/*"))
    caplog.clear()
