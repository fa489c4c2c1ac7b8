"""Which votes autopilot moves with the setting `voters`: as tables, and in generated clusters."""

import random
from dataclasses import replace
from typing import Any

import pytest

from rafthttp import AutopilotConfig, ConfigError, Node, ServerHealth, Suffrage
from rafthttp.member.membership.decisions import Decision, Demote, Promote, Remove, decide

THREE = AutopilotConfig(voters=3, server_stabilization_time=5, voter_replacement_time=10)

SUFFRAGES = {"v": Suffrage.VOTER, "n": Suffrage.NONVOTER, "s": Suffrage.STAGING}


def server(number: int, kind: str) -> Any:
    """Return a voter (`v`), a nonvoter (`n`) or a staging server (`s`).

    It is stable (`+`), healthy but not stable yet (`~`), briefly silent (`-`), long silent (`x`),
    or has long been unhealthy although it answers (`h`).
    """
    stable_for = {"+": 100.0, "~": 4.9}.get(kind[1])
    unhealthy_for = {"-": 9.9, "x": 10.0 + number, "h": 10.0}.get(kind[1], 0.0)
    silent_for = 0.0 if kind[1] == "h" else unhealthy_for
    identity: Any = (f"n{number}", f"n{number}:1", SUFFRAGES[kind[0]])
    return ServerHealth(
        *identity, stable_for is not None, silent_for, 0, stable_for, silent_for, unhealthy_for
    )


def cluster(kinds: str) -> list[ServerHealth]:
    return [server(number, kind) for number, kind in enumerate(kinds.split(), 1)]


def after(servers: list[ServerHealth], decision: Decision) -> list[ServerHealth]:
    if isinstance(decision, Remove):
        return [one for one in servers if one != decision.server]
    suffrage = Suffrage.VOTER if isinstance(decision, Promote) else Suffrage.NONVOTER
    return [replace(one, suffrage=suffrage) if one == decision.server else one for one in servers]


def all_changes(kinds: str, config: AutopilotConfig = THREE, **arguments: Any) -> str:
    """Make the first change until none is left, with n1 as the leader."""
    servers = cluster(kinds)
    changes = []
    while decisions := decide(config, servers, servers[0].id, **arguments):
        changes.append(f"{type(decisions[0]).__name__.lower()} {decisions[0].server.id}")
        servers = after(servers, decisions[0])
        assert len(changes) < 20
    return ", ".join(changes)


@pytest.mark.parametrize(
    ("servers", "changes"),
    [
        ("v+ v+ v+ n+ nx", ""),
        ("v+ v+ v- n+", ""),  # it may only be restarting
        ("v+ v+ vx n+", "promote n4, demote n3"),
        ("v+ v+ vh n+", "promote n4, demote n3"),  # its disk hangs
        ("v+ v+ vx nx n- n~", ""),  # no member could take the vote
        ("v+ v+ vx s+", "promote n4, demote n3"),
        ("v+ v+ n+ n+", "promote n3"),  # a voter was removed
        ("v+ s+ s+ s+", "promote n2, promote n3, demote n4"),
        ("v+ v+ v+ s~", "demote n4"),  # without a vote it need not be stable
        ("v+ v+ v+ s-", ""),
        ("v+ v+ s~", ""),
        ("v+ v+ v+ v+ v+", "demote n2, demote n3"),
        ("v~ v+ v+ v~", "demote n4"),  # the least steady one, but never the leader
        ("v+ v+ v- v+ vx", "demote n5, demote n3"),
    ],
)
def test_votes_move_until_three_working_members_have_them(servers: str, changes: str) -> None:
    assert all_changes(servers) == changes


def test_without_the_setting_no_vote_moves() -> None:
    assert all_changes("v+ v+ v+ v+ vx n+ s+", replace(THREE, voters=None)) == "promote n7"


def test_a_voter_that_is_dead_by_a_shorter_threshold_is_replaced_and_then_removed() -> None:
    config = replace(THREE, cleanup_dead_servers=True, dead_server_last_contact_threshold=5)
    assert all_changes("v+ v+ v- n+", config) == "promote n4, demote n3, remove n3"


@pytest.mark.parametrize(
    ("servers", "leaving", "changes"),
    [
        ("v+ v+ v+ n+", ["n2"], "promote n4"),
        ("v+ v+ v+ n+", ["n1"], "promote n4"),
        ("v+ v+ v+ n+ n+", ["n2", "n4"], "promote n5"),
    ],
)
def test_a_vote_is_given_before_a_voter_leaves(
    servers: str, leaving: list[str], changes: str
) -> None:
    assert all_changes(servers, leaving=leaving) == changes


def test_the_best_possible_leaders_get_and_keep_the_votes() -> None:
    ranks = {"n2": 0, "n3": 0, "n4": 1, "n5": 0}
    assert all_changes("v+ v+ vx n+ n+", ranks=ranks) == "promote n5, demote n3"
    assert all_changes("v+ v+ v+ v+", ranks=ranks) == "demote n4"


def test_a_nonvoter_without_a_rank_gets_no_vote_but_a_server_that_joins_does() -> None:
    """It may be a reader that was added by hand, and cannot do a leader's work."""
    assert all_changes("v+ v+ n+", ranks={}) == ""
    assert all_changes("v+ v+ n+ s+", ranks={}) == "promote n4"


def voters_of(servers: list[ServerHealth]) -> list[ServerHealth]:
    return [one for one in servers if one.suffrage is Suffrage.VOTER]


def tolerance(servers: list[ServerHealth]) -> int:
    voters = voters_of(servers)
    return sum(voter.healthy for voter in voters) - (len(voters) // 2 + 1)


@pytest.mark.parametrize("seed", range(5))
def test_any_order_of_the_decisions_is_safe_and_ends_with_the_wanted_voters(seed: int) -> None:
    """A change may be refused, so any of the decisions may be the one that is made."""
    rng = random.Random(seed)
    for _ in range(60):
        target = rng.choice((3, 5, 7))
        config = replace(THREE, voters=target)
        kinds = [rng.choice("vvns") + rng.choice("++++~-xh") for _ in range(rng.randrange(12))]
        servers = cluster(" ".join(["v+", *kinds]))
        ranks = {one.id: rng.randrange(3) for one in servers}
        changed: list[tuple[str, type]] = []
        while decisions := decide(config, servers, servers[0].id, ranks):
            decision = rng.choice(decisions)
            before, servers = servers, after(servers, decision)
            assert servers[0].suffrage is Suffrage.VOTER, kinds
            assert tolerance(servers) >= min(tolerance(before), target // 2), kinds
            assert len(voters_of(servers)) >= min(len(voters_of(before)), target), kinds
            assert isinstance(decision, Demote) or decision.server.stable_for == 100, kinds
            assert (decision.server.id, type(decision)) not in changed, kinds
            changed.append((decision.server.id, type(decision)))
        voters = voters_of(servers)
        assert len(voters) <= target, kinds
        if any(one.stable_for == 100 for one in servers if one not in voters):
            assert len(voters) == target, kinds
            assert all(voter.unhealthy_for < 10 for voter in voters), kinds


@pytest.mark.parametrize(
    ("settings", "says"),
    [
        ({"voters": 0}, "voters is 0; it must be at least 3"),
        ({"voters": -3}, "voters is -3; it must be at least 3"),
        ({"voters": 1}, "at least 3, because fewer voters cannot replace one that fails"),
        ({"voters": 4}, "it must be odd.*Choose 3 or 5"),
        ({"voters": True}, "voters is True; it must be a whole number"),
        ({"voters": "3"}, "voters is '3'; it must be a whole number"),
        ({"voters": 3.5}, "voters is 3.5; it must be a whole number"),
        ({"voters": 3, "min_quorum": 5}, "min_quorum keeps 5 voters"),
        ({"voter_replacement_time": 0}, "voter_replacement_time is 0; it must be from 0.1"),
    ],
)
def test_a_wrong_setting_is_refused(settings: dict[str, Any], says: str) -> None:
    with pytest.raises(ConfigError, match=says):
        Node(autopilot=AutopilotConfig(**settings))
