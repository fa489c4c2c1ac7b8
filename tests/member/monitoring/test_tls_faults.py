"""With TLS, "healthy" and "may stop" say what new connections would do. Real handshakes judge."""

import random
from itertools import combinations, permutations

import pytest

from harness.servers.certificates import (
    DAY,
    SERVER,
    find_refusing_side,
    issue,
    make_authority,
    write_files,
)
from rafthttp import Configuration, Server, Suffrage
from rafthttp.http.security.tls_files import TLSFiles
from rafthttp.member.links.tls_trials import TlsLink
from rafthttp.member.monitoring.overview import PollResult, make_overview
from rafthttp.member.monitoring.own_report import ServerReport

OLD = make_authority()
NEW = make_authority()
KINDS = {
    "old": (issue(OLD), [OLD, NEW]),
    "new": (issue(NEW), [make_authority("ended", ends=-DAY), OLD, NEW]),
    "lacks new": (issue(OLD), [OLD]),
    "expired": (issue(OLD, begins=-2 * DAY, ends=-DAY), [OLD, NEW]),
    "early": (issue(OLD, begins=DAY), [OLD, NEW]),
    "only a server": (issue(OLD, uses=[SERVER]), [OLD, NEW]),
}


@pytest.fixture(scope="module")
def refusing_sides(tmp_path_factory):
    files = {
        kind: TLSFiles(**write_files(tmp_path_factory.mktemp("tls"), *content))
        for kind, content in KINDS.items()
    }
    return {(a, b): find_refusing_side(files[a], files[b]) for a in files for b in files}


def judge(refusing_sides, kinds, *, silent="", unanswered=""):
    """Ask the leader a. `silent` members send no reports, and those of `unanswered` are lost."""
    heard = {}
    for name, kind in kinds.items():
        sides = {other: refusing_sides[kind, kinds[other]] for other in kinds if other != name}
        links = tuple(
            TlsLink(
                other,
                "why" if side == "client" else None,
                "how" if side == "server" else None,
                lacks_authority=(kind, kinds[other]) == ("lacks new", "new"),
            )
            for other, side in sides.items()
        )
        report = ServerReport(name, "1.0", "follower", 2, "a", tls_links=links)
        heard[name] = PollResult(None if name in silent else report)
    heard |= {name: PollResult(error="a cannot reach it") for name in unanswered}
    servers = tuple(Server(id=name, address=f"{name}:1", suffrage=Suffrage.VOTER) for name in kinds)
    return make_overview("a", Configuration(servers), heard, [], now=0, unix_now=0)


def names(overview, condition):
    return "".join(server.id for server in overview.servers if condition(server))


@pytest.mark.parametrize("members", ["abc", "abcde"])
def test_a_member_may_stop_exactly_if_a_majority_of_the_others_can_connect(refusing_sides, members):
    choices = random.Random(0)
    quorum = len(members) // 2 + 1
    for _ in range(100):
        kinds = {name: choices.choices(list(KINDS), [4, 4, 2, 1, 1, 1])[0] for name in members}

        def can_connect(group, kinds=kinds):
            return not any(refusing_sides[kinds[a], kinds[b]] for a, b in permutations(group, 2))

        def has_quorum_without(stopped):
            others = [name for name in members if name not in stopped]
            return any(map(can_connect, combinations(others, quorum)))

        overview = judge(refusing_sides, kinds)
        assert overview.healthy == can_connect(members), kinds
        assert can_connect(names(overview, lambda server: server.healthy)), kinds
        for server in overview.servers:
            assert server.can_serve
            assert server.may_stop == has_quorum_without(server.id), kinds
        if tolerance := overview.failure_tolerance:
            assert all(map(has_quorum_without, combinations(members, tolerance))), kinds


@pytest.mark.parametrize(
    ("kind", "words"),
    [
        ("expired", "a refuses the certificate of c (why). Replace it"),
        ("only a server", "a refuses the client certificate of c (how). Replace it"),
        ("lacks new", "c refuses the certificate of a (why). Give its authority to c"),
    ],
)
def test_only_the_faulty_member_is_named(refusing_sides, kind, words):
    overview = judge(refusing_sides, {"a": "new", "b": "new", "c": kind})
    assert overview.headline == "c is not healthy"
    assert overview.detail == "a leads term 2. 2 of 3 voters healthy; no more may fail."
    assert words in overview.servers[2].reason
    assert names(overview, lambda server: server.may_stop) == "c"


def test_a_member_that_reports_nothing_is_judged_by_the_trials_of_the_others(refusing_sides):
    assert judge(refusing_sides, dict.fromkeys("abc", "old"), silent="bc").healthy
    overview = judge(refusing_sides, {"a": "old", "b": "old", "c": "expired"}, silent="c")
    assert overview.headline == "c is not healthy"


@pytest.mark.parametrize(
    ("own", "others"), [("only a server", "only a server"), ("lacks new", "new")]
)
def test_a_member_that_reaches_nobody_blames_only_itself_and_promises_nothing(
    refusing_sides, own, others
):
    overview = judge(refusing_sides, {"a": own, "b": others, "c": others}, unanswered="bc")
    assert names(overview, lambda server: not server.can_connect) == "a"
    assert overview.headline == "a is not healthy"
    assert overview.servers[1].reason == "a cannot connect to it, so ask another member"
    assert names(overview, lambda server: server.may_stop) == ""


def test_a_member_that_lacks_the_authority_of_only_half_of_all_is_not_outvoted(refusing_sides):
    kinds = {"a": "lacks new", "b": "lacks new", "c": "new", "d": "new"}
    overview = judge(refusing_sides, kinds, silent="cd")
    assert names(overview, lambda server: not server.can_connect) == "cd"
