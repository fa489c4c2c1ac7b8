"""A follower loses its lease by the delay that it causes to writes, and by nothing else."""

import random

import pytest

from harness.cores.lease_leader import MS, NEVER_MS, B, C, D, E, Leader
from rafthttp.raft.core.lease_holders import LeaseRefusal

FREE_MS = 10


def write_for(leader, seconds, gap_ms=10, rows=(1,)):
    """Write with random gaps of a mean length, and return each write's delay."""
    rng = random.Random(leader.now)
    ends = leader.now + seconds * 1000 * MS
    delays_ms = []
    while leader.now < ends:
        delays_ms.append(max(leader.write_ms(rows) - FREE_MS, 0))
        leader.wait(rng.randrange(2 * gap_ms))
    return delays_ms


@pytest.mark.slow
@pytest.mark.parametrize("size", [3, 5])
def test_a_throttled_follower_stalls_a_few_writes_and_is_barred_until_it_recovers(size):
    leader = Leader(B, C, size=size)
    leader.pauses_ms[C] = 50, 200
    assert any(write_for(leader, 1.5))
    assert not any(write_for(leader, 2))
    assert [leader.ask(B), leader.ask(C)] == [None, LeaseRefusal.STALLED]
    del leader.pauses_ms[C]
    leader.wait(1000)
    leader.write_ms()
    assert leader.ask(C) is None


@pytest.mark.wide
@pytest.mark.parametrize("gap_ms", [5, 200])
@pytest.mark.parametrize(
    "pauses_ms",
    [(20, 100), (20, 300), (30, 500), (50, 100), (50, 1000), (100, 2000), (300, 400), (300, 2000)],
    ids=str,
)
def test_pauses_of_any_rhythm_delay_writes_for_a_fiftieth_of_the_time(pauses_ms, gap_ms):
    leader = Leader(C)
    leader.pauses_ms[C] = pauses_ms
    assert any(write_for(leader, 30, gap_ms))
    assert sum(write_for(leader, 20, gap_ms)) <= 20_000 / 50


@pytest.mark.wide
def test_a_follower_that_delays_many_of_few_writes_is_barred():
    leader = Leader(C)
    leader.pauses_ms[C] = 300, 500
    delays_ms = write_for(leader, 200, gap_ms=1500)
    assert 0 < sum(map(bool, delays_ms)) <= 12  # until the bar outlasts the gaps between writes
    assert not any(write_for(leader, 100, gap_ms=1500))
    assert leader.ask(C) is LeaseRefusal.STALLED


@pytest.mark.parametrize("link_ms", [20, 60])
def test_a_link_that_becomes_slow_delays_at_most_two_rare_writes(link_ms):
    leader = Leader(C)
    leader.delay_ms[C] = link_ms
    times_ms = []
    for _ in range(5):
        times_ms.append(leader.write_ms())
        leader.wait(500)
    assert times_ms[0] == link_ms
    assert times_ms[2:] == [1, 1, 1]


def test_two_of_five_that_pause_together_are_both_barred():
    leader = Leader(B, C, D, E, size=5)
    leader.pauses_ms = {C: (50, 200), E: (80, 200)}
    write_for(leader, 2)
    assert [leader.ask(peer) for peer in (B, C, D, E)] == [None, LeaseRefusal.STALLED] * 2


@pytest.mark.parametrize("pause_ms", [30, 300, 1500])
def test_one_pause_bars_nobody_however_many_writes_wait(pause_ms):
    leader = Leader(C)
    leader.delay_ms[C] = NEVER_MS
    for _ in range(30):
        leader.propose()
        leader.wait(pause_ms // 30)
    leader.delay_ms[C] = 1
    write_for(leader, 0.05)
    assert leader.ask(C) is None
    assert LeaseRefusal.STALLED not in leader.answers


def test_pauses_for_which_no_write_waits_bar_nobody():
    leader = Leader(C)
    leader.pauses_ms[C] = 50, 200
    assert not any(write_for(leader, 2, rows=()))
    assert LeaseRefusal.STALLED not in leader.answers


@pytest.mark.wide
@pytest.mark.parametrize("seed", range(3))
def test_a_follower_on_a_busy_machine_keeps_its_lease(seed):
    rng = random.Random(seed)
    leader = Leader(C)
    for _ in range(3000):
        leader.delay_ms[C] = rng.randint(10, 25) if rng.random() < 0.01 else rng.randint(1, 9)
        leader.write_ms()
    assert LeaseRefusal.STALLED not in leader.answers
    assert leader.answers.count(None) > 0.98 * len(leader.answers)


@pytest.mark.parametrize("ticks_first", [False, True])
@pytest.mark.parametrize("pause_ms", [20, 50, 300])
def test_a_pause_of_the_leader_counts_against_no_follower(pause_ms, ticks_first):
    leader = Leader(C, c_ms=2)
    for _ in range(20):
        leader.propose()
        leader.wait(1)  # the quorum has the entry, and the holder's answer is on its way
        leader.now += pause_ms * MS
        if not ticks_first:
            _, send = leader.sent.pop()
            leader.core.responses.on_append_entries(send, send.term, True, 0, False, leader.now)
        leader.wait(1)
        assert leader.ask(C) is None
        leader.wait(20)


def test_a_dead_follower_does_not_keep_the_leader_ticking():
    leader = Leader(C)
    leader.delay_ms[C] = NEVER_MS
    write_for(leader, 0.3)
    leader.wait(5)
    assert leader.core._role.leadership.holders.delays.tick_ns is None
