"""Locks, jobs and rolling upgrades on simulated whole servers, and that the checks find bugs."""

import pytest

from harness.runs.search import first_failure, run_until_seen
from harness.server_simulator.locks import simulate_locks
from harness.server_simulator.upgrades import simulate_upgrade
from rafthttp.features.cluster_state import ClusterState
from rafthttp.features.locks import leases
from rafthttp.features.locks.keeper import LockKeeper
from rafthttp.state.replica.rules import ExactRules
from rafthttp.state.values.writer import Writer
from rafthttp.support.supervisor import BackgroundTasks

pytestmark = pytest.mark.slow

SEEDS = [0, 1, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(2, 100))]


@pytest.mark.wide
@pytest.mark.parametrize("seed", SEEDS)
def test_a_lock_has_one_holder_and_each_run_of_a_job_counts_once(seed: int) -> None:
    seen = simulate_locks(seed)
    assert seen["LockLostError"]
    assert seen["task_fault"]


@pytest.mark.wide
@pytest.mark.parametrize("seed", SEEDS)
def test_a_rolling_upgrade_keeps_the_copies_equal_and_loses_nothing(seed: int) -> None:
    assert simulate_upgrade(seed)["rollback"]


@pytest.mark.wide
def test_a_holder_that_relies_on_its_lock_for_too_long_is_found(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(leases, "RELIED_ON", 2.0)
    assert first_failure(simulate_locks, "InvariantError: .*two holders")


@pytest.mark.wide
def test_a_release_that_hands_over_at_once_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    def remove_instead(state: ClusterState, _name: str, fence: int) -> bool:
        state._remove_claim(fence)
        return True

    run_until_seen(simulate_locks, ["revoked"])
    monkeypatch.setattr(ClusterState, "is_consumer_lease", remove_instead)
    assert first_failure(simulate_locks, "InvariantError: .*two holders")


@pytest.mark.wide
def test_a_deadline_that_ends_with_the_renewing_task_is_found(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    renew_all = LockKeeper._renew_all

    async def with_the_timers(keeper):
        try:
            await renew_all(keeper)
        finally:
            for timer in keeper._timers.values():
                timer.cancel()

    monkeypatch.setattr(LockKeeper, "_renew_all", with_the_timers)
    assert first_failure(simulate_locks, "InvariantError: .*two holders")


@pytest.mark.wide
def test_a_task_that_ends_unseen_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(BackgroundTasks, "_is_expected", lambda *_: True)
    assert first_failure(simulate_locks, "InvariantError: .*seems healthy without .*renews locks")


@pytest.mark.wide
def test_a_snapshot_that_splits_a_shared_object_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    def number_again(writer: Writer, _: object) -> None:
        writer.count += 1

    monkeypatch.setattr(Writer, "number", number_again)
    assert first_failure(simulate_upgrade, "InvariantError: .*(they differ|do not share)")


@pytest.mark.wide
def test_a_call_that_old_servers_do_not_understand_is_found(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def unchanged(rules, method, args, kwargs, _size_bytes_max):
        return method.encode(args, kwargs, rules.table)

    monkeypatch.setattr(ExactRules, "encode", unchanged)
    assert first_failure(
        simulate_upgrade, "InvariantError: .*was acknowledged, but is changed", first=1
    )
