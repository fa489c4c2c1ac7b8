"""Local reads of the cache on simulated whole servers, and that each check can fail."""

import pytest

from harness.runs.search import first_failure, run_until_seen
from harness.server_simulator.cache import CLOCKS
from harness.server_simulator.local_reads import simulate_local_reads
from harness.server_simulator.local_reads_ledger import Ledger
from rafthttp.features.cache import operations
from rafthttp.features.cache.local import entries, keeper
from rafthttp.features.cache.local.table import SharedTable
from rafthttp.features.cache.state import CacheState
from rafthttp.member.assembly import _StoredAtStart
from rafthttp.raft.core.host_leases import HostLeases
from rafthttp.raft.core.leadership import Leadership
from rafthttp.raft.core.lease_holders import Holders
from rafthttp.raft.leasing import ServerLeases
from rafthttp.raft.runtime.commands.applier import Applier

pytestmark = pytest.mark.slow


@pytest.mark.wide
def test_no_fault_lets_a_host_read_an_old_value():
    seen = simulate_local_reads(0, "jumping")
    assert seen["local read"] > 1000
    assert seen["hit beside a running member"] > 5000
    assert seen["set left out"] > 50
    hits = ("hit beside a dead member", "hit beside a paused member", "hit of an evicted key")
    events = ("repaired", "removed", "restored", "not restored")
    missing = [name for name in (*hits, *events) if not seen[name]]
    run_until_seen(lambda seed: simulate_local_reads(seed, "jumping"), missing, first=1)


@pytest.mark.wide
def test_a_set_is_left_out_only_if_it_changes_nothing():
    seen = simulate_local_reads(0, "jumping", ("faults", "leap", "transfer") * 3)
    assert seen["set left out"] > 50
    assert seen["set written"] > 50


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(1, 13))
@pytest.mark.parametrize("clock", CLOCKS)
def test_no_seed_lets_a_host_read_an_old_value(clock, seed):
    assert simulate_local_reads(seed, clock, servers=3 if seed % 4 else 5)["local read"] > 500


def nothing(*_):
    return None


def remove_no_key_at_its_arrival(patch):
    patch.setattr(SharedTable, "remove", nothing)


def fill_in_unsettled_keys(patch):
    patch.setattr(ServerLeases, "is_settled", lambda *_: True)


def ignore_the_leases_of_earlier_leaders(patch):
    patch.setattr(HostLeases, "on_elected", nothing)


def ignore_the_lease_of_an_earlier_process(patch):
    patch.setattr(HostLeases, "on_started", nothing)


def ignore_a_stored_entry_that_shares(patch):
    patch.setattr(_StoredAtStart, "last_call", lambda *_: 0)


def keep_the_table_at_a_snapshot(patch):
    patch.setattr(Applier, "doubt", nothing)


def restore_without_waiting(patch):
    patch.setattr(Leadership, "free_ns", 0)


def remove_a_holder_without_waiting(patch):
    patch.setattr(Holders, "on_configuration", nothing)


def never_raise_the_horizon(patch):
    patch.setattr(SharedTable, "raise_horizon", nothing)


def keep_evicted_keys(patch):
    patch.setattr(CacheState, "_report_evictions", nothing)


def let_keys_live_ten_times_as_long(patch):
    deadline = operations._deadline
    patch.setattr(operations, "_deadline", lambda ttl, now: deadline(ttl and 10 * ttl, now))
    patch.setattr(Ledger, "check_saved", nothing)  # it would find the bug before the rule "late"


def overlook(patch, command):
    patch.setattr(
        keeper, "effect_of", lambda log: None if command in log.data else entries.effect_of(log)
    )


def overlook_the_end_of_sharing(patch):
    overlook(patch, b"raft.unshare_cache")


def overlook_the_time_of_queues(patch):
    overlook(patch, b"raft.change_queues")


def overlook_polls_of_the_clocks(patch):
    overlook(patch, b"raft.report_clock")


@pytest.mark.wide
@pytest.mark.parametrize(
    ("plant", "event", "rule"),
    [
        (remove_no_key_at_its_arrival, "pause", "stale"),
        (fill_in_unsettled_keys, "pause", "stale"),
        (ignore_the_leases_of_earlier_leaders, "transfer", "stale"),
        (ignore_the_lease_of_an_earlier_process, "restart", "stale"),
        (ignore_a_stored_entry_that_shares, "restart", "stale"),
        (keep_the_table_at_a_snapshot, "snapshot", "stale"),
        (restore_without_waiting, "restore", "stale"),
        (remove_a_holder_without_waiting, "removal", "stale"),
        (never_raise_the_horizon, "leap", "back"),
        (let_keys_live_ten_times_as_long, "restart_of_all", "late"),
        (keep_evicted_keys, "faults", "evicted"),
        (overlook_the_end_of_sharing, "unsharing", "stale"),
        (overlook_the_time_of_queues, "leap", "back"),
        (overlook_polls_of_the_clocks, "poll", "back"),
    ],
)
def test_a_planted_bug_of_local_reads_is_found(monkeypatch, plant, event, rule):
    plant(monkeypatch)
    assert first_failure(
        lambda seed: simulate_local_reads(seed, "right", (event,) * 3), f"InvariantError: {rule}:"
    )
