"""`open_backup` returns the state under this release, or says all that stands in the way."""

import uuid
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal

import pytest

from harness.state.backups import save_backup
from harness.state.marked_shops import FirstShop, MarkedOrder, MarkedShop
from harness.state.typed_members import Members
from rafthttp import migration
from rafthttp.raft.errors import CorruptSnapshotError, ReplicaFailedError
from rafthttp.testing import open_backup


class Raising(MarkedShop):
    @migration(version=2)
    def to_decimal(self) -> None:
        raise ValueError(self.orders[0].customer)


class Random(MarkedShop):
    @migration(version=2)
    def to_decimal(self) -> None:
        MarkedShop.to_decimal(self)
        self.by_customer[str(uuid.uuid4())] = []


class Idle(MarkedShop):
    @migration(version=2)
    def to_decimal(self) -> None: ...


@pytest.fixture
def backup(tmp_path):
    members = Members(FirstShop)
    members.call(FirstShop.add, "ann", 3, "555")
    return save_backup(tmp_path / "monday.tar.gz", members.first.snapshot().read())


def test_the_state_is_migrated_and_takes_calls_and_the_file_stays(backup):
    content = backup.read_bytes()

    shop = open_backup(MarkedShop, str(backup))

    assert shop.place("bob", 4) == 1
    assert shop.orders == {0: MarkedOrder("ann", Decimal(3)), 1: MarkedOrder("bob", Decimal(4))}
    assert backup.read_bytes() == content


@pytest.mark.parametrize(
    ("machine", "faults"),
    [
        (Raising, r"raised ValueError in to_decimal \(test_backups\.py, line \d+\)\n.*ann"),
        (Random, "different values in by_customer"),
        (Idle, r"\(1\) .*field total .* \(2\) MarkedOrder\.price still has the type int"),
    ],
)
def test_a_release_whose_trial_would_fail_raises_with_all_causes(backup, machine, faults):
    with pytest.raises(ReplicaFailedError, match=faults):
        open_backup(machine, backup)


@pytest.mark.slow
def test_only_the_thread_of_the_migration_sees_sets_reversed(backup):
    names = {"ann", "bob", "eve"}
    plain = list(names)
    here = []
    elsewhere = []

    class Watching(MarkedShop):
        @migration(version=2)
        def to_decimal(self) -> None:
            MarkedShop.to_decimal(self)
            here.append(list(iter(names)))
            elsewhere.append(pool.submit(lambda: list(names)).result())

    with ThreadPoolExecutor(1) as pool:
        open_backup(Watching, backup)

    assert here == [plain[::-1], plain]
    assert elsewhere == [plain, plain]


def test_a_file_that_is_cut_short_or_arguments_in_the_wrong_order_are_named(backup):
    backup.write_bytes(backup.read_bytes()[:-30])

    with pytest.raises(CorruptSnapshotError):
        open_backup(MarkedShop, backup)
    with pytest.raises(TypeError, match="class of a StateMachine first"):
        open_backup(backup, MarkedShop)
