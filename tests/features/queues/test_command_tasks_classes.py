"""A command can enqueue an object of a class that only its task names."""

import asyncio
from dataclasses import dataclass, make_dataclass

import pytest

from harness.state.typed_members import Members
from rafthttp import Node, StateMachine, command
from rafthttp.features.queues.arguments import TaskSignature
from rafthttp.features.queues.records import TASK_CLASSES_SINCE
from rafthttp.testing import enqueued


@dataclass
class Owner:
    name: str


@dataclass
class LowBalance:
    balance: int


def account_with(event):
    class Account(StateMachine):
        owner: Owner = Owner("ann")

        @command
        def charge(self, balance: int) -> int:
            return self.enqueue("notify", self.owner, events=[event(balance)])

    return Account


def signature_with(event):
    def notify(owner: Owner, events: list[event]) -> None: ...

    return TaskSignature("notify", notify)


def read_tasks(member, event):
    table = member.fsm.rules.of[""].table
    messages = member.fsm.cluster.message_queues["task/notify"].waiting.values()
    return [signature_with(event).read(message.body, table) for message in messages]


def agree(*members):
    histories = {(one.fsm.history.checksum, one.fsm.history.results) for one in members}
    return (
        len(histories)
        == len({one.fsm.cluster.message_queues["task/notify"].size_bytes for one in members})
        == 1
    )


@pytest.mark.slow
async def test_the_task_gets_the_object_beside_one_of_the_state():
    account = account_with(LowBalance)
    node = Node(account)
    received = asyncio.Queue()

    @node.task
    async def notify(owner: Owner, events: list[LowBalance]) -> None:
        received.put_nowait((owner, events))

    async with node, asyncio.timeout(60):
        await node.call(account.charge, 90)
        assert await received.get() == (Owner("ann"), [LowBalance(90)])


def test_a_unit_test_sees_the_object():
    account = account_with(LowBalance)()
    account.charge(90)
    assert enqueued(account) == [("notify", (Owner("ann"),), {"events": [LowBalance(90)]})]


def test_the_call_is_refused_until_the_version_is_active_even_in_a_replay():
    account = account_with(LowBalance)
    members = Members(account, library_version=TASK_CLASSES_SINCE - 1)
    with pytest.raises(TypeError, match=r"cannot be kept.*LowBalance"):
        members.call(account.charge, 90)
    members.activate()
    assert members.call(account.charge, 80) == 1
    for member in (members.first, members.first.restarted(), members.replayed()):
        assert read_tasks(member, LowBalance) == [(Owner("ann"), [LowBalance(80)])]
        assert agree(members.first, member)


def test_copies_agree_while_a_release_adds_an_attribute_to_the_class():
    later = make_dataclass("LowBalance", [("balance", int), ("currency", str, "EUR")])
    account = account_with(LowBalance)
    members = Members(account, account_with(later))
    members.call(account.charge, 90)
    assert agree(*members.members, members.replayed(account_with(later)))
    for member in members.members:
        for event in (LowBalance, later):
            assert read_tasks(member, event) == [(Owner("ann"), [event(90)])]


def test_copies_agree_while_a_release_adds_a_field_with_the_class():
    account = account_with(LowBalance)

    class Later(account):
        last: LowBalance | None = None

    members = Members(account, Later)
    members.call(account.charge, 90)
    assert agree(*members.members, members.replayed(Later))


class Overdraft(LowBalance):
    def __int__(self):
        return -self.balance


@pytest.mark.parametrize(
    ("in_state", "cause"),
    [(Overdraft, "would lose its own __int__"), (Owner, "the task has no class Overdraft")],
)
def test_a_message_waits_until_the_task_names_its_subclass(in_state, cause):
    class Account(account_with(Overdraft)):
        last: in_state | None = None

    members = Members(Account)
    members.call(Account.charge, 90)
    with pytest.raises(TypeError, match=f"{cause}.*: name Overdraft in"):
        read_tasks(members.first, LowBalance)
    assert read_tasks(members.first, LowBalance | Overdraft) == [(Owner("ann"), [Overdraft(90)])]
