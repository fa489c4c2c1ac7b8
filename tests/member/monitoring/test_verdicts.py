"""Whether a member can serve and may stop, and which one is the best successor."""

import random

import pytest

from rafthttp import Configuration, Server, Suffrage
from rafthttp.member.membership.health import ClusterHealth, ServerHealth
from rafthttp.member.monitoring.overview import PollResult, make_overview
from rafthttp.member.monitoring.own_report import ServerReport
from rafthttp.member.monitoring.verdicts import (
    find_obstacle,
    judge_member,
    judge_unanswered,
    rank_successors,
)

HANGS = {"applying_index": 8, "applying_seconds": 12.0, "commit_index": 9, "applied_index": 7}
SICKNESSES = [
    ({"lag_seconds": 11.0, "commit_index": 200}, "behind the other voters for 11 s"),
    ({"lag_seconds": 11.0, **HANGS}, "applying log index 8 for 12 s, and has been behind"),
    ({"is_catching_up": True, "commit_index": 1}, "catching up: has 1 entry to apply"),
    ({"flushing_seconds": 10.0}, "its disk has not finished a write for 10 s"),
    ({"stalled_seconds": 10.0}, "has received none for 10 s. Check the link from a"),
    ({"obstacle": "c runs twice"}, "c runs twice"),
]
HARMLESS = [{}, {"lag_seconds": 9.0}, HANGS, {"backlog_seconds": 60.0}, {"conflict": "another"}]


def report_of(name, **fields):
    return ServerReport(name, "1.0", "follower", 2, "a", **fields)


def overview_of(reports, suffrages=None):
    suffrages = suffrages or {}
    servers = (Server(name, f"{name}:1", suffrages.get(name, Suffrage.VOTER)) for name in reports)
    heard = {name: PollResult(report_of(name, **fields)) for name, fields in reports.items()}
    return make_overview("a", Configuration(tuple(servers)), heard, (), now=0, unix_now=0)


@pytest.mark.parametrize(("fields", "reason"), SICKNESSES)
def test_no_other_voter_may_stop_beside_one_that_cannot_serve(fields, reason):
    overview = overview_of({"a": {}, "b": {}, "c": fields})
    assert reason in overview.servers[2].reason
    assert [server.can_serve for server in overview.servers] == [True, True, False]
    assert [server.may_stop for server in overview.servers] == [False, False, True]


def test_a_member_without_its_vote_cannot_serve_unless_it_is_meant_to_have_none():
    suffrages = {"b": Suffrage.NONVOTER, "c": Suffrage.STAGING}
    overview = overview_of({"a": {}, "b": {}, "c": {}}, suffrages)
    assert [server.can_serve for server in overview.servers] == [True, True, False]
    assert overview.headline == "c is not healthy"
    assert overview.servers[2].reason.startswith("has no vote yet")


def test_a_long_command_on_all_members_is_shown_but_they_can_serve():
    overview = overview_of(dict.fromkeys("abc", HANGS))
    assert overview.headline == "a, b, c are not healthy"
    assert "3 of 3 voters ready; 1 may fail" in overview.detail


@pytest.mark.parametrize("seed", range(30))
def test_the_overview_agrees_with_the_probes_and_a_stop_leaves_a_ready_quorum(seed):
    rng = random.Random(seed)
    conditions = [*HARMLESS * 3, *(fields for fields, _ in SICKNESSES)]
    reports = {name: rng.choice(conditions) for name in "abcdefg"[: rng.randint(1, 7)]}
    suffrages = {name: rng.choice([Suffrage.VOTER] * 4 + list(Suffrage)) for name in reports}
    suffrages["a"] = Suffrage.VOTER
    voters = {name for name in reports if suffrages[name] is Suffrage.VOTER}
    ready = {
        name
        for name, fields in reports.items()
        if find_obstacle(report_of(name, **fields), suffrages[name]) is None
    }
    for server in overview_of(reports, suffrages).servers:
        assert server.can_serve == (server.id in ready)
        has_quorum = 2 * len(voters & ready - {server.id}) > len(voters)
        assert server.may_stop == (server.id not in voters or has_quorum)


def test_successors_are_ranked_by_their_delay_and_a_usual_one_does_not_count():
    reports = {
        "idle": report_of("idle", applied_index=9),
        "busy": report_of("busy", applying_index=10, applying_seconds=0.01, flushing_seconds=0.02),
        "just hung": report_of("just hung", applying_index=9, commit_index=9),
        "slow disk": report_of("slow disk", flushing_seconds=0.5),
        "behind": report_of("behind", lag_seconds=3.0),
        "withheld": report_of("withheld", withheld="differs"),
    }
    verdicts = {
        name: judge_member(Server(name, "a:1"), report, "a", None)
        for name, report in reports.items()
    }
    assert list(rank_successors(verdicts, reports).values()) == [0, 0, 1, 2, 3, 4]


@pytest.mark.parametrize("unable", [{"term": 0}, {"term": 2, "failure": "disk full"}])
def test_voters_that_cannot_vote_are_not_enough_to_elect_a_leader(unable):
    heard = {
        "a": PollResult(ServerReport("a", "1.0", "candidate", 2)),
        "b": PollResult(ServerReport("b", "1.0", "follower", **unable)),
        "c": PollResult(error="refused"),
    }
    members = Configuration(tuple(Server(name, f"{name}:1") for name in heard))
    overview = make_overview("a", members, heard, (), now=0, unix_now=0)
    assert overview.headline.startswith("No quorum")
    for text in ("b cannot vote", "Start c", "rafthttp recover"):
        assert text in overview.detail


def test_a_member_that_leads_last_ranks_only_before_those_that_cannot_serve():
    reports = {
        "behind": report_of("behind", lag_seconds=3.0),
        "distant": report_of("distant"),
        "withheld": report_of("withheld", withheld="differs"),
    }
    verdicts = {
        name: judge_member(Server(name, "a:1"), report, "a", None)
        for name, report in reports.items()
    }
    assert list(rank_successors(verdicts, reports, {"distant"}).values()) == [0, 1, 2]


def test_a_leader_that_leads_on_with_a_fault_of_its_links_is_blamed_but_serves():
    overview = overview_of({"a": {"link_fault": "b, c cannot connect to a"}, "b": {}, "c": {}})
    assert overview.headline == "a is not healthy"
    assert overview.servers[0].reason == "b, c cannot connect to a"
    assert overview.servers[0].can_serve


DAMAGED = {"log_error": "a wrong checksum", "log_error_index": 73, "last_index": 90}


def test_a_member_with_a_damaged_log_is_shown_but_serves_and_is_the_last_successor():
    overview = overview_of({"a": {}, "b": DAMAGED, "c": {}})
    assert overview.headline == "b is not healthy"
    assert "cannot read entry 73 of its own log: a wrong checksum" in overview.servers[1].reason
    assert "3 of 3 voters ready; 1 may fail" in overview.detail
    reports = {"b": report_of("b", **DAMAGED), "c": report_of("c")}
    assert find_obstacle(reports["b"], Suffrage.VOTER) is None
    verdicts = {
        name: judge_member(Server(name, f"{name}:1"), report, "a", None)
        for name, report in reports.items()
    }
    assert rank_successors(verdicts, reports) == {"b": 1, "c": 0}


@pytest.mark.parametrize(
    ("last_index", "silent_seconds", "has_report", "reason"),
    [
        (72, 0.1, True, "waits for entry 73, which the leader a cannot read"),
        (72, 0.1, False, "waits for entry 73, which the leader a cannot read"),
        (73, 0.1, True, "Check the link from a"),
        (72, 5.0, False, "has not replied to the leader for 5.0 s"),
    ],
)
def test_a_follower_is_not_blamed_for_an_entry_that_its_leader_cannot_read(
    last_index, silent_seconds, has_report, reason
):
    contact = ServerHealth(
        "c", "c:1", Suffrage.VOTER, False, silent_seconds, 90 - last_index, None, 0.0
    )
    report = report_of("c", last_index=last_index, stalled_seconds=10.0) if has_report else None
    health = ClusterHealth(False, 0, (contact,))
    verdict = judge_member(Server("c", "c:1"), report, "a", health, report_of("a", **DAMAGED))
    assert reason in verdict.reason
    assert not verdict.can_serve


def test_a_damaged_log_ranks_worse_than_leading_last():
    reports = {"b": report_of("b", **DAMAGED), "c": report_of("c"), "d": report_of("d")}
    verdicts = {
        name: judge_member(Server(name, f"{name}:1"), report, "a", None)
        for name, report in reports.items()
    }
    assert rank_successors(verdicts, reports, {"c"}) == {"b": 2, "c": 1, "d": 0}


@pytest.mark.parametrize("fields", [{}, *(fields for fields, _ in SICKNESSES)])
def test_a_conflict_with_the_leader_is_the_first_reason(fields):
    conflict = "the leader contradicts committed entry 57"
    server = overview_of({"a": {}, "b": {"log_conflict": conflict, **fields}}).servers[1]
    assert f"{conflict}. Keep its data" in server.reason


def test_no_entries_to_apply_are_not_mentioned():
    server = overview_of({"a": {}, "b": {"lag_seconds": 32.0}}).servers[1]
    assert server.reason == "has been behind the other voters for 32 s"


@pytest.mark.parametrize("has_timed_out", [True, False])
def test_a_timeout_beside_answered_heartbeats_points_to_the_web_server(has_timed_out):
    contact = ServerHealth("c", "c:1", Suffrage.VOTER, True, 0.1, 0, 5.0, 0.0)
    health = ClusterHealth(True, 0, (contact,))
    verdict = judge_unanswered(Server("c", "c:1"), "timed out", health, has_timed_out=has_timed_out)
    assert ("check its web server" in verdict.reason) is has_timed_out
