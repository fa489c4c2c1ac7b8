"""A pause stops no write until each member could take its snapshot at once."""

import asyncio
from contextlib import asynccontextmanager

import msgspec
import pytest

from harness.queues.paused_cluster import begin_pause, cluster_state_of
from harness.servers.typed_nodes import TypedNodes
from harness.state.paused_shops import CentShop
from harness.state.shop_releases import call, compare_often, crash, snapshot_index
from harness.waiting import TIMEOUT_SECONDS, until
from rafthttp.http import Administrator, administrator, dial_tcp, read_secrets
from rafthttp.member.copies import sweeps
from rafthttp.member.copies.guard import CopyGuard
from rafthttp.member.operations import pauses
from rafthttp.member.releases.pause import PauseReport, ReleasePause


@pytest.fixture
def shop(tmp_path, monkeypatch):
    """Starts the members of a shop with one order, and an administrator."""
    compare_often(monkeypatch)
    monkeypatch.setattr(administrator, "_BEFORE_PAUSE_POLL_SECONDS", 0.01)

    @asynccontextmanager
    async def shop(size):
        async with TypedNodes(tmp_path, CentShop, size) as nodes:
            await call(nodes.running[0], "add", 900)
            async with Administrator(read_secrets(tmp_path / "secret"), dial_tcp()) as admin:
                yield nodes, admin

    return shop


@pytest.fixture
def waits(monkeypatch):
    """Lists the texts with which the leader lets an administrator wait before a pause."""
    texts = []
    report = pauses._report_slow_work

    async def report_and_note(agreement):
        response = await report(agreement)
        if response.status == 202:
            texts.append(msgspec.json.decode(response.body)[1])
        return response

    monkeypatch.setattr(pauses, "_report_slow_work", report_and_note)
    return texts


@pytest.mark.slow
@pytest.mark.parametrize("method", [Administrator.pause_release, Administrator.drain_release])
async def test_nothing_stops_while_a_replay_waits_for_its_comparison(
    shop, waits, monkeypatch, method
):
    async with shop(1) as (nodes, admin):
        node = nodes.running[0]
        with monkeypatch.context() as patch:
            patch.setattr(CopyGuard, "is_confirmed", False)
            pausing = asyncio.create_task(method(admin, node.address, TIMEOUT_SECONDS))
            await until(lambda: len(waits) >= 2, "the administrator has asked again")
            assert "not paused, because n1 has restarted, and the leader still compares" in waits[0]
            assert await call(node, "add", 100) == 2
            assert not cluster_state_of(node).drain_index
        await pausing
        assert snapshot_index(node) >= cluster_state_of(node).pause_index > 0


@pytest.mark.slow
async def test_a_member_that_is_behind_need_not_reach_the_writes_during_the_wait(
    shop, waits, monkeypatch
):
    ask = ReleasePause.ask

    async def report_old_index(pause, step):
        reports, failures = await ask(pause, step)
        return {"n1": msgspec.structs.replace(reports["n1"], applied_index=reached)}, failures

    async with shop(1) as (nodes, admin):
        node = nodes.running[0]
        reached = 1
        monkeypatch.setattr(ReleasePause, "ask", report_old_index)
        pausing = asyncio.create_task(admin.pause_release(node.address, TIMEOUT_SECONDS))
        await until(lambda: waits, "the administrator waits")
        assert "n1 has applied its log only up to index 1 of" in waits[0]
        index_before_write = node.raft.commit_index
        assert await call(node, "add", 100) == 2
        reached = index_before_write
        await pausing
        assert cluster_state_of(node).pause_index > index_before_write


@pytest.mark.slow
async def test_a_snapshot_that_is_missing_in_a_pause_names_its_cause(shop, monkeypatch):
    monkeypatch.setattr(pauses, "_SILENT_SECONDS_MAX", 0.0)
    async with shop(1) as (nodes, _):
        node = nodes.running[0]
        monkeypatch.setattr(CopyGuard, "is_confirmed", False)
        await begin_pause(node)
        pause = node._runner.parts().agreement.pause
        response = await pauses._wait_for_snapshots(node.raft, pause, pause.index)
    assert b"n1 has not completed its snapshot (it has restarted, and the leader" in response.body


@pytest.mark.slow
async def test_a_leader_that_takes_the_question_for_an_index_changes_nothing_and_can_pause(
    shop, monkeypatch
):
    monkeypatch.setattr(pauses, "BEFORE_PAUSE", "unknown to release 0.13")
    async with shop(1) as (nodes, admin):
        node = nodes.running[0]
        await admin._wait_until_ready_to_pause(node.address, TIMEOUT_SECONDS)
        assert not cluster_state_of(node).pause_index
        await admin.pause_release(node.address, TIMEOUT_SECONDS)
        assert cluster_state_of(node).pause_index


def test_a_report_of_the_previous_release_delays_no_pause():
    body = (
        b'{"release": {}, "snapshot_index": 0, "snapshot_error": "", "is_usable": true,'
        b' "oldest": 1, "workers_oldest": 0}'
    )
    assert msgspec.json.decode(body, type=PauseReport).name_slow_work(100) is None


@pytest.fixture
def endless_rests(monkeypatch):
    """A comparison that is paced never ends."""
    monkeypatch.setattr(sweeps, "_SWEEP_PAUSE_FACTOR", 1e12)


@pytest.mark.wide
@pytest.mark.usefixtures("endless_rests")
async def test_a_restarted_member_is_compared_at_full_speed_before_the_pause(shop, waits):
    async with shop(3) as (nodes, admin):
        await nodes.let_lead(0)
        await call(nodes.running[0], "add", 100)
        await crash(nodes, 2)
        restarted = await nodes.start(2)
        await restarted.read()
        guard = restarted._runner.parts().copy.guard
        assert not guard.is_confirmed
        await admin._wait_until_ready_to_pause(restarted.address, TIMEOUT_SECONDS)
        assert guard.is_confirmed
        assert "n3 has restarted" in waits[-1]
        assert await call(restarted, "add", 100) == 3


@pytest.mark.wide
@pytest.mark.usefixtures("endless_rests")
async def test_a_member_that_restarts_in_a_pause_is_compared_at_full_speed(shop):
    async with shop(3) as (nodes, _):
        await nodes.let_lead(0)
        await call(nodes.running[0], "add", 100)
        await crash(nodes, 2)
        await begin_pause(nodes.running[0])
        index = cluster_state_of(nodes.running[0]).pause_index
        restarted = await nodes.start(2)
        await until(lambda: snapshot_index(restarted) >= index, "it has its snapshot")
