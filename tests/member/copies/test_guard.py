"""A sole voter checks its replay against what the commands did the first time."""

import random
import re

import pytest

from harness.state.shop_releases import call, orders, release, snapshot_index
from harness.suite.sizes import some_quick
from harness.waiting import until
from rafthttp import (
    Config,
    ConfigError,
    Configuration,
    Node,
    ReplicaFailedError,
    Server,
    recover_cluster,
)
from rafthttp.raft import FileSnapshotStore, SqliteStore
from rafthttp.state.replica import replay
from rafthttp.state.replica.replay import ACCEPT, CHECKPOINTS, Checkpoint, Stored


async def crash_after(data_dir, machine, *calls):
    """Run some commands, and stop without a snapshot. Return the index of the last one."""
    async with Node(machine, data_dir=data_dir) as node:
        for one in calls:
            try:
                await call(node, *one)
            except ValueError as refusal:
                assert one[1] in str(refusal) or "count" in str(refusal)  # noqa: PT017 - planned
        index = node.raft.applied_index
        await node.raft.shutdown()
    return index


async def refusal_of(machine, data_dir):
    with pytest.raises(ReplicaFailedError, match="the replay of the log differs") as raised:
        await Node(machine, data_dir=data_dir).start()
    return str(raised.value)


@pytest.mark.parametrize(
    ("first", "second"),
    some_quick([(100, 9), (9, 100)], every=2),
    ids=["now refused", "now accepted"],
)
async def test_a_replay_that_differs_is_refused_and_changes_nothing(tmp_path, first, second):
    calls = [("order", "small", 3), ("order", "large", 20), ("order", "last", 1)]
    await crash_after(tmp_path, release(first), *calls)
    for _ in range(2):
        text = await refusal_of(release(second), tmp_path)
    assert "Shop.order()" in text
    assert all(way in text for way in ("previous release", "`version`", ACCEPT))
    async with Node(release(first), data_dir=tmp_path) as node:
        expected = await orders(node)
    assert ("large" in expected) == (first == 100)
    async with Node(release(second), data_dir=tmp_path) as node:
        assert await orders(node) == expected


@pytest.mark.slow
async def test_a_changed_effect_shows_although_no_command_raises_or_returns(tmp_path):
    await crash_after(tmp_path, release(), ("open_accounts", 1), ("pay", 0, 30))
    assert "Shop.pay()" in await refusal_of(release(fee=3), tmp_path)


@pytest.mark.parametrize("typed", some_quick(["{}", " {}\r\n", '"{}"', "'{}'", "0{}"], every=5))
async def test_an_operator_can_accept_a_replay_once(tmp_path, monkeypatch, caplog, typed):
    await crash_after(tmp_path, release(), ("order", "large", 20), ("order", "small", 3))
    index = int(re.search(rf"{ACCEPT}=(\d+)", await refusal_of(release(9), tmp_path))[1])
    monkeypatch.setenv(ACCEPT, str(index + 1))
    await refusal_of(release(9), tmp_path)
    monkeypatch.setenv(ACCEPT, typed.format(index))
    async with Node(release(9), data_dir=tmp_path) as node:
        assert await orders(node) == ["small"]
        await until(lambda: snapshot_index(node) >= index, "a snapshot")
        await node.raft.shutdown()
    assert "Remove that variable" in caplog.text
    monkeypatch.delenv(ACCEPT)
    async with Node(release(9), data_dir=tmp_path) as node:
        assert await orders(node) == ["small"]


@pytest.mark.slow
@pytest.mark.parametrize("typed", ["yes", "1.5", "-3", "9" * 5000])
async def test_a_malformed_acceptance_is_named(tmp_path, monkeypatch, typed):
    monkeypatch.setenv(ACCEPT, typed)
    with pytest.raises(ConfigError, match=f"{ACCEPT} is .* must be the log index"):
        await Node(release(), data_dir=tmp_path).start()
    monkeypatch.delenv(ACCEPT)
    async with Node(release(), data_dir=tmp_path) as node:  # the directory was released
        assert await orders(node) == []


@pytest.mark.slow
async def test_a_renamed_exception_is_no_difference(tmp_path, caplog):
    await crash_after(tmp_path, release(), ("order", "a", 3), ("order", "a", 4))
    async with Node(release(refusal=KeyError), data_dir=tmp_path) as node:
        assert await orders(node) == ["a"]
    assert "replay" not in caplog.text


@pytest.mark.slow
async def test_another_result_alone_gives_a_warning(tmp_path, caplog):
    await crash_after(tmp_path, release(), ("order", "a", 3))
    async with Node(release(receipt=str), data_dir=tmp_path) as node:
        assert await orders(node) == ["a"]
    assert "(Shop.order()) returned other results than the first time" in caplog.text


@pytest.mark.slow
async def test_an_idle_member_stores_the_checkpoint_of_its_last_command(tmp_path):
    async with Node(release(), data_dir=tmp_path) as node:
        await call(node, "order", "a", 1)
        index, store = node.raft.applied_index, node.raft._log_store

        def has_stored():
            points = Stored.decode(store.get(CHECKPOINTS)).points
            return points and points[-1].index == index and points[-1].sample is not None

        await until(has_stored, "the checkpoint")
        assert node.raft.last_index == index


@pytest.mark.slow
async def test_a_recovery_checks_its_replay_too(tmp_path):
    await crash_after(tmp_path, release(), ("order", "large", 20))

    async def recover(machine):
        store = SqliteStore.open(tmp_path, None)
        try:
            members = Configuration((Server("n1", "localhost:1"),))
            snapshots = FileSnapshotStore(tmp_path / "snapshots")
            await recover_cluster(Config(local_id="n1"), machine, store, snapshots, members)
        finally:
            store.close()

    with pytest.raises(ReplicaFailedError, match=r"differs: .*Shop\.order"):
        await recover(release(9))
    await recover(release())
    async with Node(release(9), data_dir=tmp_path) as node:
        assert await orders(node) == ["large"]


def test_a_checkpoint_keeps_its_sample_when_the_same_index_is_stored_again():
    stored = Stored()
    for point in (Checkpoint(5, 1, 1, sample=7), Checkpoint(5, 1, 1), Checkpoint(6, 2, 2)):
        stored.add(point, 0)
    assert [one.sample for one in stored.points] == [7, None]


@pytest.mark.parametrize("seed", some_quick(range(3), every=3))
async def test_the_same_program_always_repeats_its_commands(tmp_path, seed):
    rng, expected = random.Random(seed), []
    for start in range(6):
        async with Node(release(9), data_dir=tmp_path) as node:
            assert await orders(node) == expected
            for number in range(rng.randrange(12)):
                name, count = f"{start}-{number}", rng.randrange(14)
                if count > 9:
                    with pytest.raises(Exception, match="count"):
                        await call(node, "order", name, count)
                else:
                    await call(node, "order", name, count)
                    expected.append(name)
                if rng.random() < 0.1:
                    await node.raft.snapshot()
            if rng.random() < 0.7:
                await node.raft.shutdown()


@pytest.mark.parametrize("seed", range(5))
def test_checkpoints_are_bounded_and_spread_over_the_log(seed):
    rng, stored, index = random.Random(seed), Stored(), 0
    for _ in range(2000):
        index += rng.randrange(1, 20)
        stored.add(Checkpoint(index, 0, 0), 0)
    indexes = [one.index for one in stored.points]
    assert len(indexes) == replay._POINTS_MAX
    assert indexes == sorted(indexes)
    assert indexes[-1] == index
    gaps = [after - before for before, after in zip([0, *indexes], indexes, strict=False)]
    assert max(gaps) < 4 * index / len(indexes)
    stored.add(Checkpoint(index, 1, 0), indexes[-3])
    assert stored.points == [Checkpoint(indexes[-2], 0, 0), Checkpoint(index, 1, 0)]
