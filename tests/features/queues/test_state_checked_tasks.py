"""The checksums cover what commands enqueue, by values and never by bytes."""

import itertools
import random
from collections import defaultdict
from dataclasses import dataclass, field
from typing import Any

import pytest
from pydantic import BaseModel

from harness.state.typed_members import Members
from harness.stored_states import check_queues
from harness.suite.sizes import some_quick
from harness.waiting import until
from rafthttp import Node, QueueFullError, StateMachine, command
from rafthttp.features.cluster_state import ClusterState
from rafthttp.features.queues import calls, records
from rafthttp.features.queues.arguments import TaskSignature
from rafthttp.features.queues.operations import Join, Work
from rafthttp.state.builtin.versions import EXACT_SNAPSHOTS_SINCE
from rafthttp.state.replica.comparison import StateDivider
from rafthttp.state.replica.fsm import TypedFSM
from rafthttp.state.replica.replay import Checkpoint, ReplayCheck
from rafthttp.state.values.packing import unpack
from rafthttp.testing import simulate

QUEUE = "task/remind"


@dataclass(frozen=True)
class Tax:
    name: str


USUAL_TAX = Tax("value added " * 20)


@dataclass
class Line:
    item: str
    tax: Tax = USUAL_TAX
    cart: list[Any] = field(default_factory=list)


class Profile(BaseModel):
    name: str = ""
    city: str = ""


class Shop(StateMachine):
    cart: list[Line]
    stock: defaultdict[str, int]
    profile: Profile = Profile(name="ann")

    @command
    def add(self, item: str, is_cyclic: bool = False) -> None:
        self.cart.append(Line(item, cart=self.cart if is_cyclic else []))
        self.stock[item] += 1

    @command
    def check_out(self, delay: int = 0, key: str | None = None, expires: int | None = None) -> int:
        options = {"delay": delay, "key": key, "expires": expires}
        return self.enqueue("remind", self.cart, self.stock, profile=self.profile, **options)


def remind(cart: list[Line], stock: defaultdict[str, int], profile: Profile) -> None: ...


def shops(version=ClusterState.version):
    """Returns two equal copies. The lines of the first share their tax, and the others do not."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ClusterState, "version", version)
        members = Members(Shop)
    members.members = [members.replayed()]
    members.call(Shop.add, "tea")
    members.members.append(members.first.restarted())
    members.call(Shop.add, "cups")
    return members


def ask(members, call, function=ClusterState.change_queues):
    return call.result(members.call(function, members.log[-1].appended_at_ns, call.data))


def hand_out(members, ending=None):
    """Lets a new consumer take the next message, and perhaps end it."""
    name = f"consumer/{len(members.log)}"

    def consume(operation):
        return ask(members, calls.QueueCall(operation, int), ClusterState.consume)

    fence = consume(Join(name, "n1", 10.0))
    consume(Work(name, fence, 1, None, [], [QUEUE], False))
    if ending:
        held = members.first.fsm.cluster.consumers[name].held
        settled = [(delivery, held[delivery].number, ending, 0, "") for delivery in held]
        consume(Work(name, fence, 2, None, settled, [], True))


def waiting(member):
    return list(member.fsm.cluster.message_queues[QUEUE].waiting.values())


def agree(members):
    """Compares the whole state, as the leader does."""
    divider = StateDivider(members.first.fsm.rules)
    while parts := divider.next_parts(members.first.fsm.rules):
        members.call(ClusterState.compare, parts)
    histories = [member.fsm.history for member in members.members]
    return len({(history.checksum, history.results) for history in histories}) == 1


@pytest.mark.slow
@pytest.mark.parametrize("version", [9, 10])
def test_copies_with_other_bytes_for_equal_values_agree(version):
    members = shops(version)
    members.call(Shop.check_out)
    assert len({waiting(member)[0].body for member in members.members}) == 2
    assert agree(members)


@pytest.mark.wide
def test_a_comparison_before_version_10_finds_other_differences_in_the_librarys_state():
    for name in ("last_message", "last_broadcast", "clock_ns", "queued_bytes_max"):
        members = shops(9)
        setattr(members.first.fsm.cluster, name, 2**62)
        assert not agree(members), name


@pytest.mark.slow
def test_a_task_gets_exactly_what_the_comparison_leaves_out():
    members = shops()
    members.call(Shop.add, "pot", True)
    assert members.first.state.stock["none"] == 0
    members.members[1].state.profile.city = ""
    members.call(Shop.check_out)
    assert agree(members)
    table = members.first.fsm.rules.of[""].table
    cart, stock, profile = TaskSignature("remind", remind).read(
        waiting(members.first)[0].body, table
    )
    assert cart[0].tax is cart[1].tax
    assert cart[2].cart is cart
    assert list(stock) == ["tea", "cups", "pot", "none"]
    assert profile.model_fields_set == {"name"}


@pytest.mark.slow
def test_a_limit_between_the_sizes_of_two_bodies_has_one_effect(monkeypatch):
    members = shops()
    members.call(Shop.check_out)
    smaller = len(waiting(members.first)[0].body)
    ask(members, calls.set_limit(QUEUE, 2 * records.MESSAGE_COST_BYTES + smaller))
    ask(members, calls.put(QUEUE, b""))
    with pytest.raises(QueueFullError):
        ask(members, calls.put(QUEUE, b""))
    monkeypatch.setattr(records, "BODY_SIZE_BYTES_MAX", smaller)
    members.call(Shop.check_out)
    assert [len(member.fsm.cluster.dead_letters) for member in members.members] == [0, 0]
    monkeypatch.setattr(records, "BODY_SIZE_BYTES_MAX", smaller // 2)
    members.call(Shop.check_out)
    assert [len(member.fsm.cluster.dead_letters) for member in members.members] == [1, 1]
    assert agree(members)


@pytest.mark.parametrize("seed", some_quick(range(20), every=10))
def test_copies_agree_after_any_history_with_an_upgrade(seed):
    rng = random.Random(seed)
    members = shops(9)

    def restart():
        members.members[1] = rng.choice(members.members).restarted()

    def check_out():
        members.call(Shop.check_out, rng.choice([0, 0, 9]), rng.choice([None, None, "k", "é"]))

    steps = [
        lambda: members.call(Shop.add, rng.choice("abc"), rng.random() < 0.2),
        lambda: rng.choice(members.members).state.stock[rng.choice("abcd")],
        lambda: hand_out(members, rng.choice([None, "dead", "retry", "done"])),
        lambda: ask(members, calls.revive(QUEUE)),
        check_out,
        restart,
    ]
    for _ in range(2):
        for step in rng.choices(steps, [3, 2, 4, 1, 6, 1], k=20):
            step()
        assert agree(members)
        members.apply(members.first.fsm.activation())
    members.members.append(members.replayed())
    assert agree(members)
    for member in members.members:
        check_queues(member.fsm.cluster)


@pytest.mark.slow
def test_the_activation_keeps_the_bodies_of_earlier_messages_and_reads_none():
    members = shops(9)
    for ending in (None, "dead"):
        members.call(Shop.check_out)
        hand_out(members, ending)
    members.call(Shop.check_out, 3600)
    members.call(Shop.check_out)
    ask(members, calls.put(QUEUE, b"of a client"))
    ask(members, calls.put(QUEUE, b"\x94\x01\x91\x81\xa0\xa7Removed\x80\x80"))
    bodies = [message.body for message in waiting(members.first)]
    members.apply(members.first.fsm.activation())
    assert [message.body for message in waiting(members.first)] == bodies
    members.call(Shop.check_out)
    earlier, of_client, unreadable, later = waiting(members.first)
    assert earlier.measure == (0, 0) != later.measure
    assert (of_client.measure, unreadable.measure) == (None, (0, 0))
    assert agree(members)
    check_queues(members.first.fsm.cluster)


@pytest.mark.slow
def test_the_activation_removes_timers_that_only_some_copies_have_dropped():
    members = shops(9)
    for _ in range(75):
        members.call(Shop.check_out, 0, "k", 3600)
        ask(members, calls.purge("other"))  # moves the clock
    assert len({len(member.fsm.cluster.timers) for member in members.members}) == 2
    members.apply(members.first.fsm.activation())
    assert [len(member.fsm.cluster.timers) for member in members.members] == [1, 1]


@pytest.mark.slow
def test_a_key_is_the_same_whether_or_not_python_knows_its_characters(monkeypatch):
    members = shops(9)
    number = members.call(Shop.check_out, 0, "é")
    with monkeypatch.context() as older_python:
        older_python.setattr(calls, "normalize_key", calls._hash_key)
        assert members.call(Shop.check_out, 0, "é") != number
        members.apply(members.first.fsm.activation())
        assert members.call(Shop.check_out, 0, "é") == number
    assert members.call(Shop.check_out, 0, "é") == number
    assert ask(members, calls.put(QUEUE, b"", key="é")) == number
    for _ in range(2):
        check_queues(members.first.fsm.cluster)
        hand_out(members, "done")
    assert members.first.fsm.cluster.queued_bytes == 0


def notebook(has_colour):
    class Note(BaseModel, extra="allow"):
        text: str
        if has_colour:
            colour: str = ""
            is_read: bool = False

    class Notebook(StateMachine):
        notes: list[Note]

        @command
        def add(self) -> None:
            self.notes.append(Note(text="a", colour="red", size=3))
            self.enqueue("remind", self.notes)

    return Notebook


def test_attributes_of_a_release_that_is_not_active_make_no_difference():
    old = notebook(False)
    members = Members(old, notebook(True))
    members.call(old.add)
    assert agree(members)


def post_office(has_language):
    class Letter(BaseModel):
        text: str
        if has_language:
            language: str = "en"

    class PostOffice(StateMachine):
        letters: list[Letter]

        @command
        def send(self, task: str, language: str) -> None:
            self.enqueue(task, letters=[Letter(text="a", language=language)])

    return PostOffice


def test_a_member_warns_once_of_a_new_attribute_that_a_task_does_not_get(caplog):
    old = post_office(False)
    members = Members(old, post_office(True))
    for task, language in (("plain", "en"), ("translate", "de"), ("translate", "fr")):
        members.call(old.send, task, language)
    (warning,) = [text for text in caplog.messages if "has filled" in text]
    assert "Letter.language for the task translate" in warning
    assert agree(members)


@pytest.mark.slow
def test_a_cluster_from_format_1_has_taken_what_its_snapshots_replaced(monkeypatch):
    class Name(str):
        __slots__ = ()

    class Names(StateMachine):
        names: list[str]

        @command
        def add(self) -> None:
            self.enqueue("remind", self.names)
            self.names.append(Name("ann"))

    monkeypatch.setattr(ClusterState, "version", EXACT_SNAPSHOTS_SINCE - 1)
    members = Members(Names, format_number=1)
    members.apply(members.first.fsm.activation())
    members.call(Names.add)
    members.members.append(members.first.restarted())
    members.call(Names.add)
    assert agree(members)


class Campaign(StateMachine):
    lines: list[Line]

    @command
    def send(self, is_shared: bool) -> None:
        tax = Tax("x" * 45_000)
        lines = [Line(str(number), tax if is_shared else Tax(tax.name)) for number in range(200)]
        self.enqueue("count", lines)


@pytest.mark.slow
@pytest.mark.parametrize("is_shared", [True, False])
async def test_a_task_runs_whose_arguments_repeat_a_large_object(is_shared):
    node = Node(Campaign)
    sizes = []

    @node.task()
    async def count(lines: list[Line]) -> None:
        sizes.append(sum(len(line.tax.name) for line in lines))

    async with node:
        await node.call(Campaign.send, is_shared)
        assert await until(lambda: sizes) == [200 * 45_000]


def mailer(enqueue, raises):
    class Mailer(StateMachine):
        @command
        def send(self, is_first: bool) -> None:
            enqueue(self.enqueue, is_first)
            if raises:
                raise ValueError

    return Mailer


CHANGES = {
    "nothing": lambda enqueue, is_first: is_first and enqueue("mail", [1], cc="b", to="a"),
    "name": lambda enqueue, is_first: is_first and enqueue("post", [1], to="a", cc="b"),
    "argument": lambda enqueue, is_first: is_first and enqueue("mail", [2], to="a", cc="b"),
    "keyword": lambda enqueue, is_first: is_first and enqueue("mail", [1], to="b", cc="a"),
    "command": lambda enqueue, is_first: is_first or enqueue("mail", [1], to="a", cc="b"),
    "twice": lambda enqueue, _: enqueue("mail", [1], to="a", cc="b"),
    "never": lambda *_: None,
    **{
        option: lambda enqueue, is_first, option=option: (
            is_first and enqueue("mail", [1], to="a", cc="b", **{option: 5})
        )
        for option in ("delay", "key", "priority", "expires")
    },
}


@pytest.mark.parametrize("raises", [False, True])
@pytest.mark.parametrize("change", CHANGES)
def test_a_replay_finds_each_change_of_a_task_that_has_left_the_queue(change, raises):
    old = mailer(
        lambda enqueue, is_first: is_first and enqueue("mail", [1], to="a", cc="b"), raises
    )
    members = Members(old)
    fsm = members.first.fsm
    for is_first in (True, False):
        members.apply(fsm.encode(old.send, [is_first], {})[1])
    assert ask(members, calls.purge("task/mail")) == 1
    point = Checkpoint.of(fsm.history, fsm.rules, with_sample=True)
    differences = []
    replayed = TypedFSM(mailer(CHANGES[change], raises), ClusterState)
    replayed.replay = ReplayCheck([point], differences.append)
    for log in members.log:
        replayed.apply(log)
    expected = [] if change == "nothing" else [("Mailer.send()",)]
    assert [difference.commands for difference in differences] == expected


def test_a_shared_default_is_no_part_that_a_message_relies_on():
    def used_fields(*cart):
        body = TaskSignature("remind", remind).write([list(cart), defaultdict(int), Profile()], {})
        return list(unpack(body)[3]["Line"])

    assert used_fields(Line("tea"), Line("cups")) == ["item"]
    assert used_fields(Line("tea"), Line("book", Tax("low")), Line("cups")) == ["item", "tax"]


def test_simulate_names_a_task_whose_arguments_differ():
    numbers = itertools.count()
    machine = mailer(lambda enqueue, _: enqueue("mail", next(numbers)), False)
    with pytest.raises(AssertionError, match=r"send\(True\), enqueues the task mail differently"):
        simulate(machine, lambda _: (machine.send, True), seeds=1, commands=3)


class Unsorted(StateMachine):
    @command
    def send(self) -> None:
        self.enqueue("mail", list(set("abcdefghijklmnopqrstuvwxyz")))


@pytest.mark.wide
def test_simulate_finds_the_order_of_a_set_in_a_task_and_accepts_shared_objects():
    with pytest.raises(AssertionError, match="the task mail differently in a process with another"):
        simulate(Unsorted, lambda _: Unsorted.send, seeds=1, commands=3)
    simulate(Shop, lambda rng: rng.choice([(Shop.add, "a"), Shop.check_out]), seeds=3, commands=40)
