"""When a member concludes that no leader can come."""

from dataclasses import replace

import pytest

from rafthttp import Configuration, Server
from rafthttp.member.membership.formation import (
    FirstConfiguration,
    FirstServer,
    Introduction,
    Stage,
)
from rafthttp.member.membership.lost_voters import find_lost_voters

FIRST = FirstConfiguration("0" * 32, tuple(FirstServer(n, f"{n}:1", n * 32) for n in "abcde"))
OWN = Introduction("a", "a:1", "a" * 32, Stage.MEMBER, ("a:1",), FIRST)


def answer(name, kind):
    member = Introduction(name, f"{name}:1", name * 32, Stage.MEMBER, ())
    empty = replace(member, stage=Stage.STARTING, directory_id="0" * 32)
    return {
        "member": member,
        "down": "refused",
        "empty": empty,
        "renamed": replace(empty, id=f"new-{name}"),
        "founding": replace(member, stage=Stage.EMPTY),
    }[kind]


@pytest.mark.parametrize(
    ("others", "lost"),
    [
        ("empty", "b"),
        ("empty empty", "bc"),
        ("empty renamed", "bc"),
        ("empty member", ""),
        ("empty down", ""),
        ("down down", ""),
        ("founding founding", ""),
        ("empty empty down down", ""),
        ("empty empty empty member", "bcd"),
    ],
)
def test_only_voters_that_run_without_their_data_are_lost(others, lost):
    answers = {f"{n}:1": answer(n, kind) for n, kind in zip("bcde", others.split(), strict=False)}
    voters = Configuration(tuple(Server(address[0], address) for address in ("a:1", *answers)))
    assert "".join(find_lost_voters(voters, OWN, answers)) == lost


def test_a_voter_that_has_its_data_at_another_address_is_not_lost():
    answers = {"b:1": answer("b", "renamed"), "x:1": answer("b", "member")}
    voters = Configuration((Server("a", "a:1"), Server("b", "b:1")))
    assert find_lost_voters(voters, OWN, answers) == ()


def test_an_introduction_names_the_lost_voters():
    packed = replace(OWN, lost_voters=("b", "c")).pack()
    assert Introduction.unpack(packed).lost_voters == ("b", "c")
