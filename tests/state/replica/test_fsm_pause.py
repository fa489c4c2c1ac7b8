"""The order of the log decides which commands a pause refuses, and they leave no trace."""

from decimal import Decimal
from types import SimpleNamespace

import pytest

from harness.state.paused_shops import CentShop, EuroShop
from harness.state.typed_members import Members
from rafthttp import Log, PausedError, ReplicaFailedError
from rafthttp.features.cluster_state import ClusterState
from rafthttp.raft.runtime.commands.fsm_calls import Raised, RefusedCommand, apply_entries
from rafthttp.raft.types import LogType
from rafthttp.raft.wire.entries import encode_log
from rafthttp.state.replica.stored_log import check_marks, find_marks
from rafthttp.state.sessions import envelope
from rafthttp.state.sessions.fsm import SessionFSM


def entry_of(members, function, *arguments):
    return members.first.fsm.encode(function, arguments, {})[1]


def test_a_pause_refuses_later_commands_until_its_end_and_outlasts_a_restart():
    members = Members(CentShop, CentShop)
    members.call(CentShop.add, 450)
    index = members.call(ClusterState.begin_pause)
    assert members.call(ClusterState.begin_pause) == index
    members.deploy(CentShop)
    with pytest.raises(
        RefusedCommand, match="paused for a release, and this attempt has done nothing"
    ):
        members.call(CentShop.add, 100)
    assert members.call(CentShop.total) == 450
    members.call(ClusterState.end_pause, index)
    assert members.call(CentShop.add, 100) == 2


def test_the_delayed_end_of_an_earlier_pause_does_not_end_a_later_one():
    members = Members(CentShop)
    first = members.call(ClusterState.begin_pause)
    members.call(ClusterState.end_pause, first)
    members.call(ClusterState.begin_pause)
    members.call(ClusterState.end_pause, first)
    assert members.first.fsm.is_paused


def test_a_refused_command_uses_up_no_key_and_an_applied_one_keeps_its_answer():
    members = Members(CentShop)
    fsm = members.first.fsm
    sessions = SessionFSM(fsm)
    indexes = iter(range(2, 100))

    def apply(data):
        results = []
        apply_entries(sessions, None, [Log(next(indexes), 1, LogType.COMMAND, data)], results)
        return results[0].error if isinstance(results[0], Raised) else results[0]

    early = envelope.once("early", None, entry_of(members, CentShop.add, 450))
    late = envelope.once("late", None, entry_of(members, CentShop.add, 100))
    first_answer = apply(early)
    apply(entry_of(members, ClusterState.begin_pause))
    assert apply(early) == first_answer
    assert isinstance(apply(late), PausedError)
    apply(entry_of(members, ClusterState.end_pause, fsm.cluster.pause_index))
    apply(late)
    assert [order.price for order in fsm.application.orders] == [450, 100]


def test_a_program_without_the_active_rules_serves_nothing_until_its_activation_ends_the_pause():
    members = Members(CentShop, CentShop)
    members.call(CentShop.add, 450)
    late = entry_of(members, CentShop.add, 100)
    members.call(ClusterState.begin_pause)
    members.deploy(EuroShop)
    for call in [(EuroShop.total,), (EuroShop.add, Decimal(1))]:
        with pytest.raises(PausedError):
            members.call(*call)
    with pytest.raises(RefusedCommand):
        members.apply(late)
    members.activate()
    assert not members.first.fsm.is_paused
    members.call(EuroShop.add, Decimal(1))
    assert members.call(EuroShop.total) == Decimal("5.50")


@pytest.mark.parametrize(
    ("tail", "may_start"),
    [
        ("add", False),
        ("add pause", False),
        ("pause add", True),
        ("pause add end", True),
        ("pause add end add", False),
        ("pause add end add pause add", False),
        ("pause end pause add", True),
        ("pause end pause stale_end add", True),
        ("pause add activate", True),
        ("pause activate add", False),
    ],
)
def test_a_start_without_the_active_rules_needs_a_pause_before_each_command(tail, may_start):
    members = Members(CentShop)
    fsm = members.first.restarted(EuroShop).fsm
    pauses = []
    for word in tail.split():
        if word == "pause":
            pauses.append(members.call(ClusterState.begin_pause))
        elif word == "activate":
            members.activate()
        elif word.endswith("end"):
            members.call(ClusterState.end_pause, pauses[0 if word == "stale_end" else -1])
        elif members.first.fsm.is_paused:
            with pytest.raises(RefusedCommand):
                members.call(CentShop.add, 1)
        else:
            members.call(CentShop.add, 1)
    records = [encode_log(log.index, log.term, log.type, log.data) for log in members.log]
    store = SimpleNamespace(
        first_index=lambda: 1,
        last_index=lambda: len(records),
        get_records=lambda first, last, _: records[first - 1 : last],
    )
    marks = find_marks(store, 0)
    if may_start:
        assert check_marks(fsm, marks, len(members.log), is_durable=True).is_too_old
    else:
        with pytest.raises(ReplicaFailedError, match="only the old code can replay them"):
            check_marks(fsm, marks, len(members.log), is_durable=True)
