"""All that the library keeps in the log has a version, and each operation has an effect."""

from dataclasses import dataclass
from typing import Literal

import msgspec
import pytest

from harness.releases import log_parts
from harness.releases.log_rules import (
    RECIPE,
    find_unapplied,
    find_version_faults,
    list_distinguished,
)
from rafthttp import Log, Node, StateMachine, VersionError, command
from rafthttp.features.cluster_state import ClusterState
from rafthttp.features.locks.state import Claim, Locks
from rafthttp.features.queues import operations
from rafthttp.features.queues.operations import Put, PutBatch, PutRevocable, PutTraced, Revive
from rafthttp.raft.types import LogType
from rafthttp.state.builtin.versions import OLDEST_SERVED
from rafthttp.state.builtin_client import ClusterClient
from rafthttp.state.replica.fsm import TypedFSM
from rafthttp.state.since import SINCE, Since, newest_version, since, version_of

MODULES = log_parts.list_operation_modules()
RELEASED = max(log_parts.read_record())


def assert_none(faults):
    if faults:
        pytest.fail("\n".join([*faults, RECIPE]), pytrace=False)


def test_each_operation_command_and_field_has_its_version():
    assert_none(find_version_faults())


@pytest.mark.parametrize("feature", MODULES)
def test_each_operation_has_an_effect_of_its_own(feature):
    assert_none(find_unapplied(feature, MODULES[feature]))


def test_the_record_ends_with_the_previous_release():
    advice = "run `python -m harness.releases.log_parts` with the code of the release"
    assert RELEASED == OLDEST_SERVED, advice


@pytest.mark.parametrize("feature", MODULES)
async def test_no_operation_is_written_before_its_version(feature, monkeypatch):
    kinds = set(log_parts.list_changes(MODULES[feature])) - {PutTraced}  # it goes as a `Put`
    async with Node() as node:
        answer = node._runner.running.features.by_name[feature].answer
        for kind in kinds:
            first = version_of(kind)
            with monkeypatch.context() as patch:
                patch.setattr(ClusterClient, "has_version", lambda _, one, first=first: one < first)
                with pytest.raises(VersionError, match="not all members know"):
                    await answer(kind(*[None] * len(kind.__struct_fields__)), 30, None, "")


def test_an_operation_without_any_mark_fails_no_import_and_so_gets_named():
    class Unmarked:
        pass

    assert newest_version([Unmarked, Revive]) == version_of(Revive)


def test_an_operation_needs_the_versions_of_those_in_it():
    put = Put("q", b"", 0, 0, None, "", 0, False)
    revocable = PutRevocable("q", b"", 0, 0, None, "", 0, False, b"id")
    run = operations.SendRun("schedule", "entry", 0, 1, [put])
    assert operations.find_newest(run) is run  # 12, and 8
    run.messages.append(revocable)
    assert operations.find_newest(run) is revocable  # 13


@pytest.mark.parametrize(
    "function", [ClusterState.change_queues, ClusterState.consume, ClusterState.change_cache]
)
def test_an_entry_with_an_unknown_operation_fails(function):
    fsm = TypedFSM(StateMachine, ClusterState)
    fsm.apply(Log(1, 1, LogType.COMMAND, fsm.activation(), appended_at_ns=10**18))
    method, entry = fsm.encode(function, (0, operations.encode(["unknown", "q"])), {})
    applied = fsm.apply(Log(2, 1, LogType.COMMAND, entry, appended_at_ns=10**18))
    with pytest.raises(Exception, match="Invalid value 'unknown'"):
        fsm.result(method, applied)


# -- the checks find what a contributor may forget


@pytest.fixture
def planted(monkeypatch):
    """Return a subclass of an operation, with nothing else that an operation needs."""

    class Planted(Revive):
        pass

    monkeypatch.setattr(ClusterState, "version", RELEASED + 1)
    monkeypatch.setattr(operations, "Planted", Planted, raising=False)
    return Planted


def faults_of(name, faults):
    return " ".join(fault for fault in faults if fault.startswith(name))


def plant_field(monkeypatch, kind, field, hint):
    hints = log_parts.get_type_hints
    added = {kind: {field: hint}}
    monkeypatch.setattr(log_parts, "get_type_hints", lambda one: hints(one) | added.get(one, {}))


@pytest.mark.parametrize(
    ("version", "fault"),
    [
        (None, "queues.Planted has no version of its own. Write @since(...) above Planted"),
        (RELEASED, f"queues.Planted is new, but has version {RELEASED}, which is released"),
        (RELEASED + 2, "which never becomes active"),
    ],
)
def test_a_new_operation_needs_the_next_version(planted, version, fault):
    if version:
        since(version)(planted)
    assert fault in faults_of("queues.Planted", find_version_faults())
    since(RELEASED + 1)(planted)
    assert not faults_of("queues.Planted", find_version_faults())


def test_a_new_command_needs_a_version(monkeypatch):
    class WithCommand(ClusterState):
        @command
        def planted(self) -> None: ...

    monkeypatch.setattr(log_parts, "ClusterState", WithCommand)
    assert "has no version" in faults_of("raft.planted", find_version_faults())


@dataclass
class PlantedRecord:
    count: int


@pytest.mark.parametrize(
    ("kind", "hint", "name", "fault"),
    [
        (Claim, int, "Claim.planted", "Add planted=... to the @since of Claim"),
        (Claim, list[PlantedRecord], "PlantedRecord", "has no version"),
        (Locks.release.__wrapped__, int, "raft.release.planted", "to the @since of release"),
        (Put, int, "queues.Put.planted", "earlier members could not decode it"),
    ],
)
def test_a_new_field_needs_a_version(monkeypatch, kind, hint, name, fault):
    plant_field(monkeypatch, kind, "planted", hint)
    assert fault in faults_of(name, find_version_faults())


@pytest.mark.parametrize(
    ("kind", "field", "hint"),
    [(PutBatch, "messages", list[PutTraced]), (operations.Settlement, "event", Literal["planted"])],
)
def test_a_released_operation_gets_no_further_choice(monkeypatch, kind, field, hint):
    plant_field(monkeypatch, kind, field, hint)
    assert "could not decode" in faults_of(f"queues.{kind.__name__}", find_version_faults())


def test_a_released_operation_keeps_its_version(monkeypatch):
    monkeypatch.setattr(PutBatch, SINCE, Since(version_of(Put), {}))
    assert "came with the release of version 15" in faults_of("queues.Put", find_version_faults())


def test_a_subclass_needs_a_decoder_and_a_case(planted, monkeypatch):
    assert "Add it to `Change`" in faults_of("queues.Planted", find_unapplied("queues", operations))
    decoder = msgspec.msgpack.Decoder(operations.Change | planted)
    monkeypatch.setattr(operations, "decode_change", decoder.decode)
    faults = faults_of("queues.Planted", find_unapplied("queues", operations))
    assert faults.startswith("queues.Planted has no effect of its own")


def test_a_case_below_that_of_the_base_class_does_not_count(planted):
    above = "match change:\n  case Planted(): ...\n  case Revive(): ..."
    below = "match change:\n  case Revive(): ...\n  case Planted(): ..."
    assert list(list_distinguished(above, operations)) == [planted, Revive]
    assert list(list_distinguished(below, operations)) == [Revive]
