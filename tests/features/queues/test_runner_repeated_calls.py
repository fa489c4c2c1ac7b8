"""A task that has booked a price before a release ends well afterwards, and books it once."""

from contextlib import closing
from decimal import Decimal

import pytest

from harness.queues.paused_cluster import cluster_state_of, simulated_shops
from harness.state.converted_shops import Price, shop_of
from harness.state.paused_shops import CentShop, EuroShop
from harness.state.paused_shops import Price as PausedPrice
from harness.waiting import until
from rafthttp import Client, Config, Node, ResultUnavailableError, recover_cluster
from rafthttp.features.queues import calls
from rafthttp.raft import FileSnapshotStore, SqliteStore

pytestmark = pytest.mark.wide


@pytest.mark.parametrize("attempts", [1, 100], ids=["revived dead letter", "retry"])
def test_three_members_answer_the_repetition_after_a_pause_and_their_restarts(attempts):
    results = []

    def declare(node, release):
        async def pay(amount):
            try:
                results.append((amount, await node.call_once("pay", release.add, amount)))
            except ResultUnavailableError:
                results.append((amount, "applied before"))
            if release is CentShop:
                raise OSError("the mail server is away")

        pay.__annotations__["amount"] = int if release is CentShop else PausedPrice
        node.task(attempts=attempts)(pay)

    async def main():
        await shops.start()
        await shops.on(0, lambda node: node.enqueue("pay", 450))
        await shops.hosts.until(
            lambda: results and shops.state.message_queues["task/pay"].failures, "the task fails"
        )
        await shops.pause()
        await shops.restart(0, 1, 2, release=EuroShop)
        await shops.hosts.until(lambda: not shops.state.pause_index, "the release is active")
        if attempts == 1:
            await shops.on(0, lambda node: node._ask(calls.revive("task/pay", None)))
        await shops.hosts.until(
            lambda: shops.state.message_queues["task/pay"].done, "the task is done"
        )
        assert set(results) == {(450, 2), (Decimal("4.5"), "applied before")}
        assert await shops.total() == Decimal("4.5")

    with simulated_shops("tests/features/queues/test_runner_repeated_calls.py") as shops:
        shops.declare = declare
        shops.loop.run(main())


async def recover(data_dir, shop, members):
    with closing(SqliteStore.open(data_dir, None)) as store:
        snapshots = FileSnapshotStore(data_dir / "snapshots")
        await recover_cluster(Config(store.node_id), shop, store, snapshots, members)


@pytest.mark.parametrize("is_recovered", [False, True], ids=["restart", "recovery"])
async def test_a_blocking_task_repeats_the_call_of_its_client(is_recovered, tmp_path):
    prices = []

    async def run(kind, version):
        shop = shop_of(kind, version)
        node = Node(shop, data_dir=tmp_path)

        @node.task(attempts=100)
        def pay(price: kind) -> None:
            with Client(node) as client:
                client.call_once("pay", shop.store, price)
            prices.append(price)
            if version == 1:
                raise OSError("the mail server is away")

        async with node:
            if version == 1:
                await node.enqueue(pay, 450)
                await until(lambda: prices, "the task has booked")
                await node.call(shop.store, 100)
            else:
                await node.call(shop.store, Decimal(2))
                queue = cluster_state_of(node).message_queues["task/pay"]
                await until(lambda: queue.done, "the task is done")
                assert (await node.read()).value == 2
            members = node.raft.get_configuration().configuration
        if is_recovered:
            await recover(tmp_path, shop, members)

    await run(int, 1)
    await run(Price, 2)
    assert set(prices) == {450, Decimal("4.5")}
