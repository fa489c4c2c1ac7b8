"""Which answers let members dial each other at new addresses."""

import random

from rafthttp import Configuration, Server
from rafthttp.member.membership.formation import Introduction, Stage
from rafthttp.member.membership.moves import find_moves

OLD = Configuration(tuple(Server(f"n{number}", f"old{number}:1") for number in (1, 2, 3)))
NEW = ("new1:1", "new2:1", "new3:1")


def moves(running, listed=NEW, empty=()):
    """Return what the first of the running servers, given by address, makes of all answers."""
    answers = {
        at: Introduction(name, at, "0" * 32, Stage.EMPTY if at in empty else Stage.MEMBER, listed)
        for at, name in running.items()
    }
    return find_moves(OLD, next(iter(answers.values())), answers)


def test_all_members_are_found_at_the_listed_addresses():
    found, obstacle = moves({"new1:1": "n1", "new2:1": "n3", "new3:1": "n2"})
    assert (found, obstacle) == ({"n1": "new1:1", "n3": "new2:1", "n2": "new3:1"}, "")


def test_a_member_that_is_down_is_no_obstacle_if_its_address_is_still_listed():
    assert not moves({"new1:1": "n1", "new2:1": "n2"}, (*NEW[:2], "old3:1")).obstacle


def test_a_member_without_data_is_not_found():
    running = {"new1:1": "n1", "new2:1": "n2", "new3:1": "n3"}
    assert moves(running, empty=["new3:1"]).obstacle.startswith("Start n3 with the old data")


def test_copies_never_use_new_addresses_beside_an_original_or_while_they_would_dial_one():
    rng = random.Random(29)
    allowed = 0
    for _ in range(300):
        copies = dict(zip(NEW, rng.sample(["n1", "n2", "n3"], rng.randint(1, 3)), strict=False))
        originals = {one.address: one.id for one in OLD if rng.random() < 0.3}
        is_allowed = not moves(copies | originals).obstacle
        assert is_allowed == (len(copies) == 3 and not originals)
        allowed += is_allowed
    assert allowed
