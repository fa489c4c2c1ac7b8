"""A copy that is wrong answers nothing, and gets the state of another member."""

import asyncio
import io
import re
from contextlib import asynccontextmanager, closing
from dataclasses import replace
from pathlib import Path

import pytest

from harness.pages import block
from harness.servers.deployments import guard_of
from harness.servers.typed_nodes import TypedNodes
from harness.state.shop_releases import (
    call,
    compare_often,
    condition,
    crash,
    orders,
    release,
    snapshot_index,
    until_withheld,
    why_not_ready,
)
from harness.waiting import TIMEOUT_SECONDS, until
from rafthttp import (
    Config,
    Configuration,
    MembershipError,
    Node,
    Outcome,
    RaftError,
    ReplicaFailedError,
    Server,
    ShutdownError,
    recover_cluster,
)
from rafthttp.cli import run
from rafthttp.http import Administrator, dial_tcp, read_secrets
from rafthttp.member.copies.guard import CopyGuard
from rafthttp.member.copies.judge import Judge
from rafthttp.member.copies.reports import CopyCondition, ReportRequest, StateReport
from rafthttp.member.copies.sweeps import Sweep
from rafthttp.node.web.metrics import _metrics
from rafthttp.raft import FileSnapshotStore, SqliteStore
from rafthttp.raft.errors import SnapshotError
from rafthttp.raft.runtime.snapshots.restore import StateRestorer
from rafthttp.state.replica.replay import ACCEPT, Difference

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _compare_often(monkeypatch):
    compare_often(monkeypatch)


@asynccontextmanager
async def administrator(node):
    secrets = read_secrets(node._runner.settings.secret_file)
    async with Administrator(secrets, dial_tcp()) as admin:
        yield admin


async def repair(node, source):
    async with administrator(node) as admin:
        return (await admin.repair(node.address, source.id, TIMEOUT_SECONDS))[1]


async def until_healthy(nodes):
    def is_healthy():
        healths = [node.health() for node in nodes.running.values()]
        is_usable = not any(map(condition, nodes.running.values()))
        return is_usable and any(one is not None and one.healthy for one in healths)

    await until(is_healthy, "all are healthy")


async def orders_in_backup(path, directory):
    arguments = ["--data-dir", str(directory), "--id", "r", "--address", "127.0.0.1:1"]
    assert not await asyncio.to_thread(run, ["restore", str(path), *arguments])
    async with Node(release(), data_dir=directory, address="127.0.0.1:1") as node:
        return await orders(node)


@pytest.mark.wide
async def test_a_replay_that_differs_takes_the_state_of_another_member(tmp_path, caplog):
    async with TypedNodes(tmp_path, release()) as nodes:
        await call(nodes.running[0], "order", "large", 20)
        number = (nodes.leader + 1) % 3
        leader = nodes.running[nodes.leader]
        term = nodes.running[number].raft.current_term
        await crash(nodes, number)
        await call(leader, "order", "later", 1)
        node = await nodes.start(number, release(9))
        assert await orders(node) == ["large", "later"]
        assert f"{node.id} has taken the state of" in caplog.text
        assert node.raft.current_term >= term
        assert node.raft._driver.core.first_index == 1
        await call(node, "order", "last", 1)
        await crash(nodes, number)
        caplog.clear()
        assert await orders(await nodes.start(number, release(9))) == ["large", "later", "last"]
        assert "answers no reads" not in caplog.text


@pytest.mark.wide
async def test_a_member_repairs_the_commands_that_follow_its_first_round(
    tmp_path, caplog, monkeypatch
):
    monkeypatch.undo()  # with the usual pause, the crash comes before a second round
    async with TypedNodes(tmp_path, release()) as nodes:
        await call(nodes.running[0], "open_accounts", 1)
        agreements = [node._runner.parts().agreement for node in nodes.running.values()]
        await until(lambda: all(one._judged_index for one in agreements), "the usual rounds")
        await nodes.running[0].read()
        number = (nodes.leader + 1) % 3
        others = sorted(nodes.running.keys() - {number})
        await nodes.running[number].read()
        await nodes.stop(number)
        source = await nodes.start(number)
        await until(lambda: guard_of(source)._start.late_until, "the first round")
        await call(source, "pay", 0, 30)
        await source.read()

        await crash(nodes, *others)
        for other in others:
            await nodes.start(other, release(fee=3))

        await until(lambda: caplog.text.count("has taken the state") == 2, "the repairs")
        assert [(await node.read()).balances for node in nodes.running.values()] == [[70]] * 3


@pytest.mark.wide
async def test_a_request_from_before_a_start_does_not_say_what_the_member_has_missed(tmp_path):
    async with TypedNodes(tmp_path, release()) as nodes:
        await call(nodes.running[0], "order", "first", 1)
        index = nodes.running[0].raft.applied_index
        await crash(nodes, 2)
        await call(nodes.running[0], "order", "missed", 1)
        await nodes.running[0].read()
        missed_index = nodes.running[0]._typed.fsm.history.index
        await crash(nodes, 0, 1)
        guard = guard_of(await nodes.start(2))

        guard.report(b"", ReportRequest(index, after=index, knows_marks=True, holds_reads=False))
        await nodes.start(0)

        await until(lambda: guard._start.late_until, "a round of the leader")
        assert guard._start.has_missed(missed_index, missed_index)


@pytest.mark.wide
async def test_a_repair_under_writes_loses_none_of_them(tmp_path):
    async with TypedNodes(tmp_path, release()) as nodes:
        await call(nodes.running[0], "order", "large", 20)
        leader, number = nodes.running[nodes.leader], (nodes.leader + 1) % 3
        acknowledged, is_done = ["large"], False

        async def write():
            while not is_done:
                await call(leader, "order", name := str(len(acknowledged)), 1)
                acknowledged.append(name)

        writer = asyncio.create_task(write())
        await crash(nodes, number)
        node = await nodes.start(number, release(9))
        await node.read()
        await repair(node, nodes.running[3 - number - nodes.leader])
        is_done = True
        await writer
        assert await orders(node) == acknowledged
        await until_healthy(nodes)


async def _refusal_of(function, *args, **kwargs):
    """Return the error of a call. On a busy machine, a short call may meet no leader first."""
    async with asyncio.timeout(TIMEOUT_SECONDS):
        while True:
            with pytest.raises(RaftError) as raised:
                await function(*args, **kwargs)
            if "no leader answered in time" not in str(raised.value):
                return raised.value


@pytest.mark.wide
@pytest.mark.parametrize("way_out", ["go back", "accept"])
async def test_if_every_replay_differs_the_members_vote_and_answer_nothing(
    tmp_path, monkeypatch, way_out
):
    async with TypedNodes(tmp_path, release()) as nodes:
        await call(nodes.running[0], "order", "large", 20)
        await crash(nodes, 0, 1, 2)
        for number in range(3):
            await until_withheld(
                await nodes.start(number, release(9)), CopyCondition.REPLAY_DIFFERS
            )
        await until(lambda: all(node.leader for node in nodes.running.values()), "a leader")
        for node in nodes.running.values():
            text = await why_not_ready(node)
            assert "Shop.order()" in text
            assert await node._runner.parts().obstacle(must_be_ready=False) is None
            assert "answers no reads" in str(await _refusal_of(node.read_index, timeout=0.3))
            order = type(node._given.state).order
            refusal = await _refusal_of(node._typed.calls.call, order, ("large", 1), {}, 0.3)
            assert "answers no reads" in str(refusal)
            assert refusal.outcome is Outcome.DEFINITE
            with pytest.raises(SnapshotError, match="no snapshot is taken"):
                await node.raft.snapshot()
        assert not (await node.overview()).healthy
        await nodes.stop(0)
        if way_out == "accept":
            monkeypatch.setenv(ACCEPT, re.search(rf"{ACCEPT}=(\d+)", text)[1])
        await nodes.start(0, release(9 if way_out == "accept" else 100))
        for node in nodes.running.values():
            assert await orders(node) == ([] if way_out == "accept" else ["large"])


@pytest.mark.wide
async def test_two_replays_that_no_sample_refutes_yield_to_the_member_without_one(tmp_path, caplog):
    async with TypedNodes(tmp_path, release()) as nodes:
        await call(nodes.running[0], "open_accounts", 100)
        await call(nodes.running[0], "pay", 0, 30)
        await nodes.running[2].read()
        await crash(nodes, 0, 1)
        for number in (0, 1):
            await nodes.start(number, release(fee=3))
        await until(lambda: caplog.text.count("has taken the state of") == 2, "two repairs")
        for node in nodes.running.values():
            assert (await node.read()).balances[0] == 70
        assert "after the replay of the commands at log index" in caplog.text
        assert "Shop.pay()" in caplog.text
        assert "differs from that of a majority" not in caplog.text


@pytest.mark.wide
@pytest.mark.parametrize("change", [{"limit": 9}, {"fee": 3}], ids=["raises", "only a sample"])
async def test_a_member_that_has_missed_the_commands_repairs_no_replay(tmp_path, change):
    async with TypedNodes(tmp_path, release()) as nodes:
        await call(nodes.running[0], "open_accounts", 1)
        await nodes.running[2].read()
        await nodes.stop(2)
        await call(nodes.running[0], "order", "large", 20)
        await call(nodes.running[0], "pay", 0, 30)
        await crash(nodes, 0, 1)
        for number in range(3):
            await nodes.start(number, release(**change))
        await call(nodes.running[2], "order", "later", 1)
        await nodes.stop(2)  # its snapshot hides the checksums of the missed commands
        await (await nodes.start(2, release(**change))).read()
        await asyncio.sleep(1)  # several rounds of a repair
        assert [condition(nodes.running[one]) for one in (0, 1)] == [
            CopyCondition.REPLAY_DIFFERS
        ] * 2
        await nodes.stop(0)
        await nodes.start(0, release())
        for number in (0, 1):
            await until(lambda at=number: not condition(nodes.running[at]), "a usable copy")
            state = await nodes.running[number].read()
            assert (list(state.orders), state.balances) == (["large", "later"], [70])


@pytest.mark.wide
async def test_one_member_that_has_stopped_cleanly_repairs_two_that_have_crashed(tmp_path):
    async with TypedNodes(tmp_path, release()) as nodes:
        await call(nodes.running[0], "order", "large", 20)
        await crash(nodes, 0)
        await call(nodes.running[1], "order", "later", 1)
        await nodes.running[2].read()
        await crash(nodes, 1)
        await nodes.stop(2)
        await nodes.start(2, release(9))
        assert await orders(await nodes.start(0, release(9))) == ["large", "later"]
        assert await orders(await nodes.start(1, release(9))) == ["large", "later"]


@pytest.mark.wide
async def test_followers_that_stopped_before_the_leader_yield_to_its_snapshot(tmp_path, caplog):
    async with TypedNodes(tmp_path, release()) as nodes:
        await call(nodes.running[0], "order", "small", 3)
        first = nodes.leader
        early, late = (first + 1) % 3, (first + 2) % 3
        for number in (early, late):
            await nodes.running[number].read()
        await nodes.stop(early)
        applier = nodes.running[late].raft._driver.applier
        applier._run = lambda: None  # as if it never learned the commit index
        await call(nodes.running[first], "order", "large", 20)
        await nodes.stop(first)
        await crash_withheld(nodes, late)
        for number in (early, late):
            await nodes.start(number, release(9))
        assert await orders(nodes.running[early]) == ["small"]
        await nodes.start(first, release(9))
        await until(lambda: caplog.text.count("has taken the state of") == 2, "two repairs")
        for node in nodes.running.values():
            assert await orders(node) == ["small", "large"]


@pytest.mark.wide
async def test_an_accepted_replay_does_not_undo_the_snapshot_of_another_member(
    tmp_path, monkeypatch
):
    async with TypedNodes(tmp_path, release()) as nodes:
        await call(nodes.running[0], "order", "early", 20)
        for number in (1, 2):
            await nodes.running[number].read()
            await nodes.running[number].raft.snapshot()
        await call(nodes.running[0], "order", "late", 20)
        taken = snapshot_index(nodes.running[0])
        await crash(nodes, 0, 1, 2)
        for number in range(3):
            await until_withheld(
                await nodes.start(number, release(9)), CopyCondition.REPLAY_DIFFERS
            )
        assert snapshot_index(nodes.running[0]) == taken
        text = await why_not_ready(nodes.running[0])
        await nodes.stop(0)
        monkeypatch.setenv(ACCEPT, re.search(rf"{ACCEPT}=(\d+)", text)[1])
        assert await orders(await nodes.start(0, release(9))) == []
        await asyncio.sleep(1)  # several rounds of a repair
        for number in (1, 2):
            assert condition(nodes.running[number]) is CopyCondition.REPLAY_DIFFERS


@pytest.mark.wide
async def test_a_failed_repair_leaves_a_copy_withheld_whose_replay_differed_meanwhile(tmp_path):
    async with TypedNodes(tmp_path, release()) as nodes:
        await call(nodes.running[0], "order", "large", 20)
        await crash(nodes, 1, 2)
        guard = guard_of(nodes.running[0])
        with guard.repairing("another"):
            guard._note_replay_difference(Difference(5, 5, ("Shop.order()",)))
        assert guard.condition is CopyCondition.REPLAY_DIFFERS


@pytest.mark.wide
async def test_a_right_replay_does_not_yield_to_a_canary(tmp_path, monkeypatch):
    async with TypedNodes(tmp_path, release()) as nodes:
        await call(nodes.running[0], "order", "small", 3)
        await nodes.stop(2)
        canary = await ready(nodes, 2)
        await crash(nodes, 0, 1)
        monkeypatch.setattr(Sweep, "covers", lambda *_: False)  # as long as with a large state
        for number in (0, 1):
            await nodes.start(number, release())
        await nodes.running[0].read()
        if canary.leader.id == canary.id:
            await nodes.let_lead(0)
        await call(nodes.running[0], "order", "large", 20)
        await until_withheld(canary)
        for number in (0, 1):
            assert await orders(nodes.running[number]) == ["small", "large"]


async def differing_canary(nodes):
    """Let a follower with a tighter limit refuse an order that the leader acknowledges."""
    await call(nodes.running[0], "order", "small", 3)
    leader, number = nodes.running[nodes.leader], (nodes.leader + 1) % 3
    await nodes.stop(number)
    canary = await nodes.start(number, release(9))
    await canary.read()
    await call(leader, "order", "large", 20)
    await until_withheld(canary)
    return number, canary


@pytest.mark.wide
async def test_a_copy_that_differs_from_a_majority_is_withheld_until_an_operator_repairs_it(
    tmp_path, caplog, capsys
):
    async with TypedNodes(tmp_path, release()) as nodes:
        number, canary = await differing_canary(nodes)
        assert "no writes from that state, and earlier reads may have come from it" in caplog.text
        taken = snapshot_index(canary)
        await nodes.stop(number)
        canary = await nodes.start(number, release(9))
        assert snapshot_index(canary) == taken
        assert "rafthttp repair" in await why_not_ready(canary)
        await until(lambda: canary.leader, "a leader")
        with pytest.raises(ShutdownError, match="differs from that of a majority"):
            await canary.read()
        with pytest.raises(ShutdownError, match="differs from that of a majority"):
            _ = canary.state
        with pytest.raises(ShutdownError):
            await canary.cache.get("key")
        async with administrator(canary) as admin:
            with pytest.raises(MembershipError, match="no snapshot is taken"):
                await admin.backup(canary.address, io.BytesIO(), TIMEOUT_SECONDS, stale=True)
        assert await call(canary, "order", "through it", 1) == 1
        row = next(one for one in (await canary.overview()).servers if one.id == canary.id)
        assert (row.healthy, "rafthttp repair" in row.reason) == (False, True)
        assert "delete" not in caplog.text
        for node in nodes.running.values():
            gauges = {one.name: one for one in _metrics(node._runner.parts())}
            assert [one.value for one in gauges["raft_copy_withheld"].samples] == [node is canary]

        source = nodes.running[(number + 1) % 3]
        secret = str(canary._runner.settings.secret_file)
        typed, shown = block("docs/operate/repair.md", "rafthttp repair").splitlines()
        words = {"http://10.0.0.3:8000": canary.address, "n1": source.id, "secret": secret}
        assert not await asyncio.to_thread(run, [words.get(one, one) for one in typed.split()[2:]])
        printed = capsys.readouterr().out.strip()
        backup = re.search(r"is the backup (.*/replaced/state-.*) on its host", printed)[1]
        shown = re.sub(r"/var/\S+", backup, shown)
        assert printed == re.sub(r"n[13]", lambda at: words.get(at[0], canary.id), shown, count=2)
        assert await orders(canary) == list(canary.state.orders) == ["small", "large", "through it"]
        await until_healthy(nodes)
        await crash(nodes, number)
        assert await why_not_ready(await ready(nodes, number)) is None
    assert "large" not in await orders_in_backup(backup, tmp_path / "restored")


@pytest.mark.wide
@pytest.mark.parametrize("is_disk_slow", [False, True])
async def test_a_snapshot_that_replaces_an_outvoted_copy_is_logged(
    tmp_path, caplog, monkeypatch, is_disk_slow
):
    publish, follow, cleared = StateRestorer.publish, CopyGuard._follow_verdict, []

    async def publish_after_a_verdict(*arguments):
        # If the log goes on first, the leader asks about an index that this state lacks.
        end = leader.raft.last_index + 10
        await until(
            lambda: cleared or leader.raft.last_index > end,
            "a verdict on the state that was only read",
        )
        return await publish(*arguments)

    def note(guard, verdict, **options):
        follow(guard, verdict, **options)
        if guard._control.is_held and verdict.condition is CopyCondition.USABLE:
            cleared.append(guard.condition)

    if is_disk_slow:
        monkeypatch.setattr(StateRestorer, "publish", publish_after_a_verdict)
        monkeypatch.setattr(CopyGuard, "_follow_verdict", note)
    async with TypedNodes(tmp_path, release()) as nodes:
        number, _ = await differing_canary(nodes)
        await until(lambda: "as the backup" in caplog.text, "a backup")
        await nodes.stop(number)
        leader = nodes.running[nodes.leader]
        leader.raft.reload_config(replace(leader.raft.reloadable_config(), trailing_logs=0))
        for name in "abc":
            await call(leader, "order", name, 1)
        await leader.raft.snapshot()
        canary = await nodes.start(number, release(9))
        await until(lambda: "the leader's snapshot has replaced its state" in caplog.text, "a line")
        assert await orders(canary) == ["small", "large", "a", "b", "c"]
        assert CopyCondition.USABLE not in cleared


@pytest.mark.wide
async def test_checksums_from_before_a_live_restore_outvote_nobody(tmp_path):
    verdicts = []

    async def ask(name, question):
        verdicts.extend([name] if question.verdict else [])

    async with TypedNodes(tmp_path, release()) as nodes:
        await call(nodes.running[0], "order", "small", 3)
        leader = nodes.running[nodes.leader]
        fsm = guard_of(leader)._fsm
        judge, before = Judge(leader.raft, fsm, ask), fsm.history.index
        meta = await leader.raft.snapshot()
        store = FileSnapshotStore(Path(leader._runner.settings.data_dir, "snapshots"))
        meta, source = store.open(meta.id)
        with source:
            await leader.raft.restore(meta, source)
        await call(leader, "order", "large", 20)
        odd = nodes.running[(nodes.leader + 1) % 3].id
        for index, expected in ((before, []), (fsm.history.index, [odd])):
            reports = {
                one.id: StateReport(b"", int(one.id == odd)) for one in nodes.running.values()
            }
            await judge.compare(ReportRequest(index), reports, Sweep())
            assert verdicts == expected


async def ready(nodes, number):
    node = await nodes.start(number, release(9))
    await node.read()
    return node


@pytest.mark.wide
async def test_going_back_heals_a_canary(tmp_path):
    async with TypedNodes(tmp_path, release()) as nodes:
        number, _ = await differing_canary(nodes)
        await nodes.stop(number)
        node = await nodes.start(number, release())
        await until_healthy(nodes)
        assert await orders(node) == ["small", "large"]


async def outvoted_leader(nodes):
    """Let two followers with a tighter limit refuse an order that the leader acknowledges."""
    await call(nodes.running[0], "order", "small", 3)
    first = nodes.leader
    old, others = nodes.running[first], []
    for number in ((first + 1) % 3, (first + 2) % 3):
        await nodes.stop(number)
        others.append(await ready(nodes, number))
    await nodes.let_lead(first)
    assert await call(old, "order", "large", 20) == 20
    await until_withheld(old)
    await until(lambda: any(one.health() for one in others), "another member leads")
    return first, others


@pytest.mark.wide
@pytest.mark.parametrize("decision", ["keep the order", "drop it"])
async def test_an_outvoted_leader_does_not_follow_the_majority_with_its_release(tmp_path, decision):
    async with TypedNodes(tmp_path, release()) as nodes:
        first, others = await outvoted_leader(nodes)
        await nodes.stop(first)
        old = await nodes.start(first, release(9))
        await until_withheld(old, CopyCondition.REPLAY_DIFFERS)
        await call(old, "order", "later", 1)
        await asyncio.sleep(1)  # several rounds of a repair
        assert "does not repair itself" in await why_not_ready(old)
        if decision == "drop it":
            await repair(old, others[0])
        else:
            await nodes.stop(first)
            old = await nodes.start(first, release())
            await until(lambda: old.leader, "a leader")
            for node in others:
                await repair(node, old)
        await until_healthy(nodes)
        for node in nodes.running.values():
            assert ("large" in await orders(node)) == (decision == "keep the order")


@pytest.mark.wide
async def test_a_recovery_refuses_a_copy_that_was_outvoted(tmp_path, monkeypatch):
    async with TypedNodes(tmp_path, release()) as nodes:
        number, canary = await differing_canary(nodes)
        members = Configuration((Server(canary.id, canary.address),))
        data = Path(nodes._settings[number]["RAFTHTTP_DATA_DIR"])

    async def recover():
        with closing(SqliteStore.open(data, None)) as store:
            snapshots = FileSnapshotStore(data / "snapshots")
            return await recover_cluster(Config(canary.id), release(9), store, snapshots, members)

    with pytest.raises(ReplicaFailedError, match="differs from that of a majority") as raised:
        await recover()
    monkeypatch.setenv(ACCEPT, re.search(rf"{ACCEPT}=(\d+)", str(raised.value))[1])
    await recover()
    async with Node(release(9), data_dir=data, id=canary.id, address=canary.address) as node:
        assert await orders(node) == ["small"]


@pytest.mark.wide
async def test_a_majority_that_is_wrong_gets_the_state_of_the_minority(tmp_path, caplog):
    async with TypedNodes(tmp_path, release()) as nodes:
        first, others = await outvoted_leader(nodes)
        await until(lambda: "as the backup" in caplog.text, "a backup")
        backup = re.search(r"as the backup (.*?\.tar\.gz)", caplog.text)[1]

        await crash_withheld(nodes, first)
        old = await nodes.start(first)
        for node in others:
            await until(lambda: old.leader, "a leader")
            await repair(node, old)
        await until_healthy(nodes)
        for node in nodes.running.values():
            assert await orders(node) == ["small", "large"]
    assert await orders_in_backup(backup, tmp_path / "restored") == ["small", "large"]


async def crash_withheld(nodes, number):
    await nodes.running[number].raft.shutdown()
    await nodes.stop(number)


@pytest.mark.wide
async def test_three_different_copies_are_reported_and_go_on_answering(tmp_path, caplog):
    nodes = TypedNodes(tmp_path, release())
    try:
        for number in range(3):
            await nodes.start(number, release(fee=number))
        await call(nodes.running[0], "open_accounts", 1)
        await call(nodes.running[0], "pay", 0, 30)
        await nodes.running[0].raft.snapshot()
        await until(
            lambda: any(len(one.health().differing) == 2 for one in leaders(nodes)), "a report"
        )
        assert [(await nodes.running[one].read()).balances for one in range(3)] == [
            [70],
            [69],
            [68],
        ]
        assert "answers no reads" not in caplog.text
    finally:
        await nodes.close()


def leaders(nodes):
    return [node for node in nodes.running.values() if node.health() is not None]


@pytest.mark.wide
async def test_another_result_gives_a_warning_and_a_whole_comparison(tmp_path, caplog):
    nodes = TypedNodes(tmp_path, release())
    try:
        for number, refusal in enumerate((ValueError, KeyError, OverflowError)):
            machine = release(refusal=refusal, receipt=lambda _, number=number: [number])
            await nodes.start(number, machine)
        await call(nodes.running[0], "order", "a", 1)
        with pytest.raises((ValueError, KeyError, OverflowError)):
            await call(nodes.running[0], "order", "a", 1)
        agreement = nodes.running[nodes.leader]._runner.parts().agreement
        await until(
            lambda: agreement._judged_index >= agreement._sweeper.last_sweep.after > 0,
            "a comparison",
        )
        assert re.search(
            r"Shop\.order\(\) at log index \d+ has returned another result", caplog.text
        )
        await until_healthy(nodes)
        assert "differs from that" not in caplog.text
    finally:
        await nodes.close()


@pytest.mark.wide
async def test_a_repair_from_a_wrong_source_changes_nothing(tmp_path):
    async with TypedNodes(tmp_path, release()) as nodes:
        await call(nodes.running[0], "order", "a", 1)
        node, absent = nodes.running[0], nodes.running[2].id
        await nodes.stop(2)
        async with administrator(node) as admin:
            for source, cause in [
                ("typo", "none of"),
                (node.id, "none of"),
                (absent, "not answer"),
            ]:
                with pytest.raises(MembershipError, match=f"was not repaired: .*{cause}"):
                    await admin.repair(node.address, source, TIMEOUT_SECONDS)
        assert await orders(node) == ["a"]


@pytest.mark.wide
async def test_a_second_repair_is_refused_while_one_runs(tmp_path):
    async with TypedNodes(tmp_path, release()) as nodes:
        await call(nodes.running[0], "order", "a", 1)
        node, source = nodes.running[0], nodes.running[1]
        repairs = node._runner.parts().copy.repairs
        async with repairs._repair_lock:
            first = asyncio.create_task(repair(node, source))
            await until(lambda: repairs._chosen_source, "the first repair waits")
            with pytest.raises(MembershipError, match=f"still taking the state of {source.id}"):
                await repair(node, source)
        assert list(Path(await first).parent.iterdir()) == [Path(first.result())]


@pytest.mark.wide
async def test_changes_end_and_jobs_wait_on_a_withheld_copy(tmp_path):
    async with TypedNodes(tmp_path, release()) as nodes:
        await call(nodes.running[0], "order", "small", 3)
        number = (nodes.leader + 1) % 3
        await nodes.stop(number)
        canary = await ready(nodes, number)
        changes = canary.changes()
        await anext(changes)
        await call(nodes.running[nodes.leader], "order", "large", 20)
        assert [change async for change in changes] == []
        with pytest.raises(ShutdownError, match="answers no reads"):
            canary._lock_job("job", ttl=5)
