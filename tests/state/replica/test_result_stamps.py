"""A retry gets its first answer, unless a release has converted values since."""

from dataclasses import make_dataclass
from decimal import Decimal
from typing import Annotated

import pytest

from harness.state.converted_shops import Price
from harness.state.keyed_callers import Cluster
from rafthttp import CommandError, Log, ResultUnavailableError, StateMachine, Was, command
from rafthttp.features.cluster_state import ClusterState
from rafthttp.raft.types import LogType
from rafthttp.state.encoding import results
from rafthttp.state.replica import active_rules
from rafthttp.state.sessions import envelope

pytestmark = pytest.mark.slow

every_caller = pytest.mark.parametrize("call", [Cluster.node, Cluster.task, Cluster.client])


class TooExpensiveError(Exception):
    pass


def release(number, kind, price):
    order = make_dataclass("Order", [("price", kind)])

    class Shop(StateMachine):
        version = number
        orders: list[order]

        @command
        def add(self) -> order:
            self.orders.append(order(price))
            return self.orders[-1]

        @command
        def count(self) -> int:
            return len(self.orders)

        @command
        def find(self) -> order | None:
            return None

        @command
        def touch(self) -> None: ...

        @command
        def bare(self): ...

        @command
        def refuse(self, size: int = 0) -> None:
            raise TooExpensiveError(order(price), "x" * size)

    return Shop


CENTS = release(1, int, 450)
EUROS = release(2, Price, Decimal("4.5"))
MILLS = release(2, Annotated[int, Was(int, convert=lambda cents: cents * 10, version=2)], 4500)


@every_caller
@pytest.mark.parametrize("later", [EUROS, MILLS], ids=["type", "unit"])
async def test_no_result_and_no_exception_outlasts_a_conversion(call, later):
    cluster = Cluster(CENTS)
    for name in ("add", "count", "find", "touch", "bare"):
        await call(cluster, name, getattr(CENTS, name))
    with pytest.raises(TooExpensiveError):
        await call(cluster, "refuse", CENTS.refuse)

    cluster.deploy(later)
    cluster.activate()

    for name in ("add", "count", "find", "bare"):
        with pytest.raises(ResultUnavailableError, match=r"has succeeded once.* converted values"):
            await call(cluster, name, getattr(later, name))
    with pytest.raises(CommandError, match="has raised an exception once"):
        await call(cluster, "refuse", later.refuse)
    assert await call(cluster, "touch", later.touch) is None
    assert len(cluster.first.state.orders) == 1


@every_caller
async def test_later_answers_outlast_a_release_that_converts_nothing(call):
    cluster = Cluster(CENTS, EUROS)
    cluster.activate()

    for shop in (EUROS, release(3, Price, Decimal(9))):
        cluster.deploy(shop)
        cluster.activate()
        assert (await call(cluster, "add", shop.add)).price == Decimal("4.5")
        assert await call(cluster, "find", shop.find) is None
        with pytest.raises(TooExpensiveError):
            await call(cluster, "refuse", shop.refuse)
    with pytest.raises(TooExpensiveError):
        await call(cluster, "large", shop.refuse, 20_000)
    with pytest.raises(CommandError, match="too large to keep whole"):
        await call(cluster, "large", shop.refuse, 20_000)


def test_a_numbered_request_loses_its_result_unless_it_is_of_the_library():
    cluster = Cluster(CENTS)
    session = bytes(16)

    def apply(entry):
        return cluster.sessions.apply(Log(len(cluster.log) + 1, 1, LogType.COMMAND, entry))

    def send(number, function, *args):
        fsm = cluster.first.fsm
        method, entry = fsm.encode(function, args, {})
        request = envelope.SessionRequest(session, number, 1)
        return fsm.result(method, apply(envelope.numbered(request, None, entry)))

    apply(envelope.opening(session))
    assert send(1, CENTS.add).price == 450
    claim = send(2, ClusterState.acquire, "lock", "n1", "r1", 10.0)

    cluster.deploy(MILLS)
    cluster.activate()

    with pytest.raises(ResultUnavailableError):
        send(1, MILLS.add)
    assert send(2, ClusterState.acquire, "lock", "n1", "r1", 10.0) == claim


async def test_a_worker_with_the_old_code_does_not_read_euros_as_cents():
    cluster = Cluster(CENTS)
    worker = cluster.first.fsm
    method = worker.method(CENTS.add)
    cluster.deploy(MILLS)
    cluster.activate()
    _, entry = cluster.first.fsm.encode(MILLS.add, (), {})  # a retry would get this answer

    with pytest.raises(ResultUnavailableError):
        worker.result(method, cluster.apply(entry))


@every_caller
@pytest.mark.interpreted
async def test_of_the_answers_of_0_12_only_those_from_before_a_change_are_lost(call, monkeypatch):
    monkeypatch.setattr(active_rules, "OLDEST_SERVED", 18)  # so the calls run as they did then
    cluster = Cluster(CENTS, library_version=18)
    await call(cluster, "cents", CENTS.add)
    await call(cluster, "count", CENTS.count)
    with pytest.raises(TooExpensiveError):
        await call(cluster, "refused cents", CENTS.refuse)
    cluster.deploy(EUROS)
    cluster.first.fsm.rules.of[""].description = with_generation(cluster.first.fsm.rules.of[""])
    cluster.activate_as_earlier()
    await call(cluster, "euros", EUROS.add)
    with pytest.raises(TooExpensiveError):
        await call(cluster, "refused euros", EUROS.refuse)
    _, entry = cluster.first.fsm.encode(EUROS.add, (), {})
    assert results.split_generation(cluster.apply(entry))[0] == 1  # as its members expect

    cluster.apply(cluster.first.fsm.rules.upgrade(has_other_programs=False))

    assert (await call(cluster, "euros", EUROS.add)).price == Decimal("4.5")
    assert await call(cluster, "count", EUROS.count) == 1
    with pytest.raises(TooExpensiveError):
        await call(cluster, "refused euros", EUROS.refuse)
    with pytest.raises(ResultUnavailableError):
        await call(cluster, "cents", EUROS.add)
    with pytest.raises(CommandError, match="no longer known"):
        await call(cluster, "refused cents", EUROS.refuse)


def with_generation(rules):
    """Return what describes the change of `Order.price` as raft-http 0.12 does."""
    description = rules.description()
    description.reshaped = {"Order": {"price": [1]}}
    return lambda: description
