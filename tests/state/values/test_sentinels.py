"""A sentinel is kept like the member of an enum."""

import asyncio
from dataclasses import dataclass

import pytest

from harness.state.typed_members import Members, whole_checksum
from rafthttp import Node, StateMachine, VersionError, command
from rafthttp.raft.errors import ReplicaFailedError

KEEP = sentinel("KEEP")
ERASE = sentinel("ERASE")
OTHER_KEEP = sentinel("KEEP")


@dataclass
class Change:
    name: str | KEEP = KEEP


def account_of(annotation):
    class Account(StateMachine):
        changes: list[Change]
        limits: list[annotation]

        @command
        def update(self, limit: annotation = KEEP) -> annotation:
            self.changes.append(Change())
            self.limits += [limit] * 100
            return limit

    return Account


@pytest.mark.parametrize("value", [KEEP, OTHER_KEEP])
def test_it_is_the_same_object_everywhere_even_if_another_has_its_name(value):
    account = account_of(int | KEEP | OTHER_KEEP)
    members = Members(account)
    assert members.call(account.update, value) is value
    assert members.call(account.update) is KEEP
    for member in (members.first.restarted(), members.replayed()):
        assert member.state.limits == [value] * 100 + [KEEP] * 100
        assert member.state.changes == [Change(), Change()]


@pytest.mark.parametrize("value", ["many", ERASE])
def test_any_other_value_is_refused(value):
    account = account_of(int | KEEP)
    with pytest.raises(TypeError, match=r"Expected `int \| KEEP`"):
        Members(account).call(account.update, value)


@pytest.mark.slow
async def test_a_task_gets_it_from_a_caller_and_by_its_name():
    node = Node(account_of(int | KEEP))
    received = asyncio.Queue()

    @node.task
    async def notify(limit: int | KEEP) -> None:
        received.put_nowait(limit)

    async with node:
        await node.enqueue(notify, KEEP)
        await node.enqueue("notify", KEEP)
        assert [await received.get(), await received.get()] == [KEEP, KEEP]


def test_copies_with_other_sentinels_have_other_checksums():
    account = account_of(KEEP | ERASE)
    checksums = set()
    for value in (KEEP, ERASE):
        members = Members(account)
        members.call(account.update, value)
        checksums.add(whole_checksum(members.first.fsm.rules.of[""]))
    assert len(checksums) == 2


def test_a_new_one_waits_for_its_release_and_cannot_be_deleted_again():
    members = Members(account_of(int | KEEP))
    grown = account_of(int | KEEP | ERASE)
    members.deploy(grown)
    with pytest.raises(VersionError, match=r"the sentinel ERASE in .* is new"):
        members.call(grown.update, ERASE)
    members.activate()
    assert members.call(grown.update, ERASE) is ERASE
    with pytest.raises(ReplicaFailedError, match="has another type"):
        members.deploy(account_of(int | KEEP))
