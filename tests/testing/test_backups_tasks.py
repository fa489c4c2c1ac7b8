"""`open_backup` judges the waiting tasks as the cluster's trial would."""

from dataclasses import make_dataclass
from decimal import Decimal
from typing import Annotated

import pytest

from harness.state.backups import save_backup
from harness.state.converted_shops import to_euros
from harness.state.reviewed_shops import Deployment
from rafthttp import Node, Removed, ReplicaFailedError, Was, migration
from rafthttp.testing import open_backup

First = make_dataclass("Order", [("name", str), ("fax", str)])
Moved = Annotated[str, Removed(into="contact")]
Merged = make_dataclass("Order", [("name", Moved, ""), ("fax", Moved, ""), ("contact", str, "")])


class Merging:
    @migration(version=2)
    def merge(self) -> None:
        for order in self.values:
            order.contact = f"{order.name}, {order.fax}"


def save(shop, tmp_path):
    return save_backup(tmp_path / "monday.tar.gz", shop.members.first.snapshot().read())


@pytest.fixture
def merge(tmp_path):
    """The release that merges two attributes, and a backup in which an order waits for a task."""
    shop = Deployment(First)
    shop.store(First("ann", "1"))
    shop.enqueue(First("ann", "1"))
    return shop.make_next(Merged, mixin=Merging), save(shop, tmp_path)


def test_a_merge_opens_if_the_imported_task_reads_both_shapes(merge):
    machine, backup = merge
    node = Node(machine)

    @node.task
    async def bill(order: Merged) -> None:
        assert order.contact or order.name + order.fax

    assert open_backup(machine, backup).values[0].contact == "ann, 1"


def test_it_fails_if_that_task_reads_only_the_new_shape(merge):
    machine, backup = merge
    node = Node(machine)

    @node.task
    async def bill(order: Merged) -> None:
        assert order.contact

    with pytest.raises(ReplicaFailedError, match="tasks must read both shapes"):
        open_backup(machine, backup)


def test_it_opens_if_the_task_is_not_imported_since_that_may_read_both_shapes(merge):
    assert open_backup(*merge).values[0].contact == "ann, 1"


def test_it_fails_if_a_task_has_waited_through_a_change_whose_mark_is_gone(tmp_path):
    shop = Deployment(int)
    shop.enqueue(450, "client")
    shop.release(Annotated[Decimal, Was(int, convert=to_euros)])
    as_text = Annotated[str, Was(Decimal, convert=str)]
    machine = shop.make_next(as_text)
    node = Node(machine)

    @node.task
    async def bill(price: as_text) -> None: ...

    with pytest.raises(ReplicaFailedError, match=r"waits for the task bill, .* before version 2"):
        open_backup(machine, save(shop, tmp_path))
