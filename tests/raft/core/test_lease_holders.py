"""Who gets a host lease, and how long writes wait for its holder."""

from __future__ import annotations

import random

import pytest

from rafthttp.raft.core.consensus import Consensus
from rafthttp.raft.core.lease_holders import Refusal
from rafthttp.raft.core.messages import HardState, Send
from rafthttp.raft.core.ready import CoreConfig, InitialState
from rafthttp.raft.types import Configuration, Server, ServerAddress, ServerID

A, B, C, D = map(ServerID, "abcd")
MS = 1_000_000
NEVER_MS = 1 << 30
HORIZON_NS = 1000
LEASE_MS = 100
HOLD_MS = LEASE_MS + LEASE_MS // 10
"""The leader waits this long for a lease to end, because its clock may be a tenth faster."""
BEHIND_MS = 25
"""A holder can renew its lease until it is this far behind the quorum."""


def voters(*ids: ServerID) -> Configuration:
    return Configuration(tuple(Server(i, ServerAddress(f"{i}:1")) for i in ids))


class Leader:
    """Server `a`, in steps of a millisecond. It has led for 200 ms.

    Attributes:
        delay_ms: how long each peer takes to acknowledge entries.
        readers: the members that request a lease every 33 ms.
        answers: to those requests.
    """

    def __init__(self, *readers: ServerID, b_ms: int = 1, c_ms: int = 1) -> None:
        state = InitialState(
            HardState(1, None),
            last_index=1,
            term_runs=((1, 1),),
            configurations=((1, voters(A, B, C)),),
        )
        self.core = Consensus(CoreConfig(A, batch_interval_ns=2 * MS), state, random.Random(1), 0)
        self.now = self.core.deadline_ns // MS * MS
        self.delay_ms = {B: b_ms, C: c_ms, D: 1}
        self.readers = readers
        self.answers: list[Refusal | None] = []
        self.sent: list[tuple[int, Send]] = []
        self.wait(200)

    def turn(self) -> None:
        core, now = self.core, self.now
        while ready := core.ready():
            if ready.noop is not None and self.readers:
                core.leases.on_elected(now)
            self.sent += [(now, send) for send in ready.sends]
            if ready.persist is not None:
                core.on_persisted(ready.persist.seq, now)
            for vote in ready.votes:
                core.responses.on_vote(vote, vote.term, granted=True, now_ns=now)
            for beat in ready.heartbeats:
                core.responses.on_heartbeat(beat, beat.term, success=True, now_ns=now)

    def wait(self, time_ms: int) -> None:
        core = self.core
        for _ in range(time_ms):
            self.turn()
            self.now += MS
            if core.deadline_ns <= self.now:
                core.tick(self.now)
            for at, send in list(self.sent):
                if at + self.delay_ms[send.peer] * MS <= self.now:
                    self.sent.remove((at, send))
                    core.responses.on_append_entries(send, send.term, True, 0, False, self.now)
            if self.now // MS % 33 == 0:
                self.answers += [self.ask(member) for member in self.readers]
            self.turn()

    def ask(self, member: ServerID, horizon_ns: int = HORIZON_NS) -> Refusal | None:
        return self.core.leases.grant(member, horizon_ns, self.now)

    def propose(self, rows: tuple[int, ...] | None = (1,), time_ns: int = 0) -> None:
        index = self.core.clients.propose([10], self.now)
        self.core.leases.on_entry(index, rows, time_ns, self.core.commit_index)

    def commit_ms(self) -> int:
        """Return how long it takes until the whole log is committed."""
        for time_ms in range(1000):
            if self.core.commit_index == self.core.last_index:
                return time_ms
            self.wait(1)
        raise AssertionError("the log is not committed within a second")

    def write_ms(self, rows: tuple[int, ...] | None = (1,), time_ns: int = 0) -> int:
        self.propose(rows, time_ns)
        return self.commit_ms()


def with_silent_holder() -> Leader:
    """Return a leader that has just granted `c` a lease, and hears no more of it."""
    leader = Leader(C)
    assert leader.ask(C) is None
    leader.readers, leader.delay_ms[C] = (), NEVER_MS
    return leader


@pytest.mark.parametrize(("rows", "time_ns"), [((1,), 0), (None, 0), ((), HORIZON_NS + 1)])
def test_a_dead_or_frozen_holder_stalls_writes_once(
    rows: tuple[int, ...] | None, time_ns: int
) -> None:
    leader = with_silent_holder()
    assert [leader.write_ms(rows, time_ns) for _ in range(3)] == [HOLD_MS, 1, 1]


@pytest.mark.slow
def test_a_holder_that_renews_while_its_disk_hangs_stalls_writes_once() -> None:
    stalls_ms = []
    for phase_ms in range(33):
        leader = Leader(C)
        leader.wait(phase_ms)
        leader.delay_ms[C] = NEVER_MS
        stalls_ms.append(leader.write_ms())
        leader.wait(600)
        assert leader.write_ms() == 1
    assert max(stalls_ms) == BEHIND_MS + HOLD_MS  # the last renewal, then its lease


def test_other_entries_wait_only_behind_a_held_one() -> None:
    leader = with_silent_holder()
    assert leader.write_ms((), HORIZON_NS) == 1
    before = leader.core.clients.propose([10], leader.now)
    leader.propose()
    leader.core.clients.propose([10], leader.now)
    leader.wait(1)
    assert leader.core.commit_index == before
    assert leader.commit_ms() == HOLD_MS - 2  # the first write and the wait took 1 ms each


def test_a_held_write_does_not_wait_for_a_batch() -> None:
    leader = Leader(C, c_ms=2)
    for _ in range(20):
        leader.write_ms(())
    assert leader.write_ms() == 2


def test_a_distant_member_never_gets_a_lease() -> None:
    leader = Leader(C, c_ms=15)
    assert {leader.write_ms() for _ in range(300)} == {1}
    assert leader.answers[-1] is Refusal.SLOW
    assert None not in leader.answers


def test_a_holder_that_becomes_slow_is_refused_until_it_recovers() -> None:
    leader = Leader(C)
    assert {leader.write_ms() for _ in range(20)} == {1}
    leader.delay_ms[C] = 20
    times_ms = [leader.write_ms() for _ in range(200)]
    assert times_ms[0] == 20
    assert set(times_ms[9:]) == {1}
    assert leader.ask(C) is Refusal.SLOW
    leader.wait(50)
    leader.delay_ms[C] = 1
    answers = []
    for _ in range(3):
        leader.write_ms()
        leader.wait(5)
        answers.append(leader.ask(C))
    assert answers == [Refusal.SLOW, Refusal.SLOW, None]


def test_members_that_are_all_slow_keep_their_leases() -> None:
    leader = Leader(A, B, C, b_ms=40, c_ms=45)
    leader.answers.clear()
    assert {leader.write_ms() for _ in range(20)} == {45}
    assert set(leader.answers) == {None}


def test_a_bar_doubles_with_each_stall_until_the_member_is_forgiven() -> None:
    leader = Leader(C)

    def bar_ms() -> int:
        for _ in range(6):
            leader.write_ms()
            leader.wait(10)
        leader.delay_ms[C] = NEVER_MS
        leader.write_ms()
        leader.delay_ms[C], began = 1, leader.now
        while leader.ask(C) is Refusal.STALLED:
            leader.wait(10)
        return (leader.now - began) // MS

    assert [bar_ms() for _ in range(3)] == [500, 1000, 2000]
    leader.wait(10_000)
    assert bar_ms() == 500


def test_a_horizon_below_an_unheld_entry_is_refused_until_its_commit() -> None:
    leader = Leader(C)
    leader.propose((), HORIZON_NS)
    assert leader.ask(B, HORIZON_NS - 1) is Refusal.CLOCK
    leader.commit_ms()
    assert leader.ask(B, HORIZON_NS - 1) is None


def test_a_new_member_gets_no_entry_until_the_leases_have_ended() -> None:
    leader = Leader(C)
    assert leader.ask(C) is None
    leader.readers, leader.delay_ms[D], began = (), NEVER_MS, leader.now
    leader.core.clients.propose_configuration(voters(A, B, C, D), 10, leader.now)
    assert leader.ask(D) is Refusal.NOT_READY
    leader.wait(200)
    assert [at - began for at, send in leader.sent if send.peer == D] == [HOLD_MS * MS]


@pytest.mark.parametrize(
    ("holder", "removed", "time_ms"), [(C, C, HOLD_MS), (A, A, HOLD_MS), (C, B, 1)]
)
def test_a_removal_waits_for_the_lease_of_that_member(
    holder: ServerID, removed: ServerID, time_ms: int
) -> None:
    leader = Leader(holder)
    assert leader.ask(holder) is None
    leader.core.clients.propose_configuration(voters(A, B, C).without(removed), 10, leader.now)
    assert leader.commit_ms() == time_ms


def test_a_restore_ends_the_renewals_and_waits_for_the_leases() -> None:
    leader = Leader(C)
    core = leader.core
    assert leader.ask(C) is None
    index = core.snapshots.begin_restore(0, leader.now)
    leader.wait(HOLD_MS - 1)
    assert not core.snapshots.on_restore_arrived(index, core.term, leader.now)
    leader.wait(1)
    assert core.snapshots.on_restore_arrived(index, core.term, leader.now)


def test_a_cluster_without_leases_keeps_no_holders() -> None:
    leader = Leader(c_ms=NEVER_MS)
    leader.core.clients.propose_configuration(voters(A, B), 10, leader.now)
    assert leader.commit_ms() == 1
    assert leader.core.leases.free_ns == 0
    assert leader.core._role.leadership.holders is None
