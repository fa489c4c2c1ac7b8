"""A program that is too old always gets the same refusal, which names the way forward."""

import io
import re
import socket
from contextlib import contextmanager
from dataclasses import dataclass

import pytest

from harness.waiting import until
from rafthttp import Config, Node, ReplicaFailedError, StateMachine, command
from rafthttp.features.cluster_state import ClusterState
from rafthttp.member.copies.snapshot_times import SnapshotTimes
from rafthttp.raft.types import Log, LogType
from rafthttp.state.replica.fsm import TypedFSM
from rafthttp.state.replica.refusals import advise_new_beginning, misfit_error
from rafthttp.state.sessions.envelope import MAGIC
from rafthttp.state.sessions.fsm import SessionFSM
from rafthttp.support.new_beginning import Refusal

CANNOT = "this program cannot go on with the state of its cluster"
UPGRADE = (
    f"{CANNOT}: it is older than its data: version {ClusterState.version + 1} of ClusterState is"
    f" active, and it has {ClusterState.version}. Upgrade raft-http on this member"
)
GO_FORWARD = (
    f"{CANNOT}: it seems to be older than its data, and an active release cannot be rolled back."
    " If it is a new release:"
    ' Shop.note is missing: mark its new name with Renamed("note"), or keep it for one'
    " release with the mark Removed(dropped=True), or Removed(into=…) if its values move. Start"
    " the active release, or correct the new one"
)


class Shop(StateMachine):
    orders: list[str]

    @command
    def order(self, name: str) -> None:
        self.orders.append(name)


class LaterShop(Shop):
    note: str = ""


@dataclass
class Instant:
    seconds: int = 0


@contextmanager
def library(version):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ClusterState, "version", version)
        yield


def activated(fsm):
    fsm.apply(Log(1, 1, LogType.COMMAND, fsm.activation()))
    return fsm


def snapshot_of(fsm):
    sink = io.BytesIO()
    fsm.snapshot().persist(sink)
    return sink.getvalue()


def refusal_of(snapshot):
    with pytest.raises(ReplicaFailedError) as raised:
        TypedFSM(Shop, ClusterState).restore(io.BytesIO(snapshot))
    return str(raised.value)


@pytest.mark.slow
@pytest.mark.parametrize("trailing_logs", [0, 1000])
@pytest.mark.parametrize("has_snapshot", [False, True])
@pytest.mark.parametrize(
    ("machine", "later_versions", "expected"),
    [(LaterShop, 0, GO_FORWARD), (Shop, 1, UPGRADE), (LaterShop, 1, UPGRADE)],
    ids=["application", "library", "both"],
)
async def test_a_start_gets_the_same_refusal_and_tries_no_older_snapshot(
    tmp_path, monkeypatch, machine, later_versions, expected, has_snapshot, trailing_logs
):
    options = {"data_dir": tmp_path, "config": Config(trailing_logs=trailing_logs)}
    later_version = ClusterState.version + later_versions
    async with Node(Shop, **options) as node:
        await node.call(Shop.order, "first")
    if not has_snapshot:
        monkeypatch.setattr(SnapshotTimes, "take_at_shutdown", lambda *_: None)
    with library(later_version):
        async with Node(machine, **options) as node:
            await until(lambda: not node._typed.fsm.rules.differ, "the release is active")
            await node.call(Shop.order, "second")

    restores = []
    restore = TypedFSM.restore

    def counted_restore(fsm, source):
        restores.append(source)
        restore(fsm, source)

    monkeypatch.setattr(TypedFSM, "restore", counted_restore)
    with pytest.raises(ReplicaFailedError) as raised:
        await Node(Shop, **options).start()
    assert str(raised.value) == (
        f"{expected}; the data are unchanged. To begin anew in development, stop the program and"
        f" remove the directory {tmp_path}. This deletes all data"
    )
    assert len(restores) == 1
    with library(later_version):
        async with Node(machine, **options) as node:
            assert (await node.read()).orders == ["first", "second"]


@pytest.mark.slow
async def test_a_member_whose_cluster_grew_after_its_snapshot_is_not_told_to_delete_its_data(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(SnapshotTimes, "take_at_shutdown", lambda *_: None)
    async with Node(LaterShop, data_dir=tmp_path) as node:
        await node.call(Shop.order, "first")
        await node.raft.snapshot()
        with socket.socket() as silent:
            silent.bind(("127.0.0.1", 0))
            await node.raft.add_nonvoter("b", f"127.0.0.1:{silent.getsockname()[1]}")

    with pytest.raises(ReplicaFailedError) as raised:
        await Node(Shop, data_dir=tmp_path).start()
    assert str(raised.value) == f"{GO_FORWARD}; the data are unchanged"


@pytest.mark.parametrize("data_dir", ["project", "home", "."])
def test_nobody_is_told_to_remove_their_project_or_home(tmp_path, monkeypatch, data_dir):
    (tmp_path / "project").mkdir()
    monkeypatch.chdir(tmp_path / "project")
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    error = misfit_error(CANNOT)
    advise_new_beginning(error, tmp_path / data_dir)
    assert "remove" not in str(error)
    assert "a new, empty data directory" in str(error)


def test_an_error_that_only_quotes_a_refusal_gets_no_advice_to_begin_anew(tmp_path):
    error = ReplicaFailedError(CANNOT)
    advise_new_beginning(error, tmp_path)
    assert str(error) == CANNOT


def test_the_advice_of_a_reload_comes_before_that_to_delete_the_data(tmp_path):
    error = misfit_error("Refused")
    advise_new_beginning(error, tmp_path / "data")
    refusal = Refusal(str(error), error.last_advice).add_advice("Go back")
    assert refusal.startswith("Refused. Go back. To begin anew in development")
    assert refusal.endswith("This deletes all data")


def test_a_refusal_that_only_quotes_the_advice_to_delete_is_not_split():
    quoted = "ValueError: Refused. To begin anew in development, stop the program and wait"
    assert Refusal(quoted).add_advice("Go back") == f"{quoted}. Go back"


def test_a_program_that_runs_gets_the_same_refusal():
    later = activated(TypedFSM(LaterShop, ClusterState))
    fsm = TypedFSM(Shop, ClusterState)
    fsm.apply(Log(1, 1, LogType.COMMAND, TypedFSM(LaterShop, ClusterState).activation()))
    with pytest.raises(ReplicaFailedError, match=re.escape(GO_FORWARD)):
        fsm.apply(Log(2, 1, LogType.COMMAND, later.encode(Shop.order, ["first"], {})[1]))
    assert refusal_of(snapshot_of(later)) == GO_FORWARD


@pytest.mark.slow
@pytest.mark.interpreted
@pytest.mark.parametrize("field", ["clock_ns", "shared_namespaces"])
def test_a_field_that_a_later_library_has_changed_is_not_reported_as_damage(field):
    namespace = {"__annotations__": {field: Instant | None}, field: None}
    later_state = type("ClusterState", (ClusterState,), namespace, prefix="raft.")
    with library(ClusterState.version + 1):
        later = activated(TypedFSM(Shop, later_state))
        vars(later.cluster)[field] = Instant(5)
        snapshot = snapshot_of(later)
    assert refusal_of(snapshot) == UPGRADE


def test_a_later_format_is_not_reported_as_damage():
    snapshot = snapshot_of(activated(TypedFSM(Shop, ClusterState))).replace(
        b"RHSTA\x03", b"RHSTA\x04"
    )
    assert refusal_of(snapshot).endswith("the later format 4. Upgrade raft-http on this member")


def test_a_later_table_of_sessions_is_not_reported_as_damage():
    with pytest.raises(ReplicaFailedError, match="Upgrade raft-http on this member"):
        SessionFSM(TypedFSM(Shop, ClusterState)).restore(io.BytesIO(MAGIC + b"\x04\xff"))
