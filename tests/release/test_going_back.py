"""With a hold, all members take a release, go back, take it again, and only then make it final.

Members run `applications/post_office.py`, under writes whose tasks wait until the end.
"""

from functools import partial

import pytest

from harness.releases.clusters import DIFFERS, HAS_NEW_RULES, TypedCluster
from harness.waiting import TIMEOUT_SECONDS, wait_until

pytestmark = [pytest.mark.wide, pytest.mark.timeout(600)]

COURIER = {"IS_COURIER = False": "IS_COURIER = True"}
STAMPS = {
    "list[Letter]\n": "list[Letter]\n    stamps: int\n    version = 2\n    oldest = 1\n",
    '        self.enqueue("deliver", ': (
        '        self.stamps += self.entry.version >= 2\n        self.enqueue("deliver", '
    ),
}


def deploy(office, library, more_writes):
    for member in office.members:
        office.start(library, member)
        more_writes()


def detail(office):
    """Returns the sentences below the headline of the dashboard."""
    return office.request("GET", "/servers", *office.members).json()["detail"]


def check_held(office, more_writes, is_waiting):
    names = ", ".join(map(office.id, office.members))
    held = f"held on {names}, until `rafthttp release activate`."
    if is_waiting:
        held += f" A new release waits on {names}."
    office.wait_for_comparison()
    more_writes()
    wait_until(lambda: held in detail(office), "the dashboard shows the hold")


def wait_for_letters(office, member, total):
    """Waits for a hundred at a time, because a slow run has written more of them."""

    def has_delivered(count):
        return len(office.ask(member, "delivered")) >= count

    for count in [*range(100, total, 100), total]:
        wait_until(partial(has_delivered, count), f"{count} of {total} letters are delivered")


def go_back_and_forth(office, today, old_library, changes):
    first = office.members[0]
    last = office.members[-1]
    is_waiting = bool(changes) or HAS_NEW_RULES
    with office.writing() as more_writes:
        office.edit(changes)
        deploy(office, today, more_writes)
        check_held(office, more_writes, is_waiting)

        office.snapshot(first)
        more_writes()
        office.kill(first)  # the old release gets a snapshot and a log of the new one
        office.edit({})
        deploy(office, old_library, more_writes)

        office.edit(changes)
        deploy(office, today, more_writes)
        check_held(office, more_writes, is_waiting)
        office.lead(first)
        wait_until(office.is_healthy, "all members are healthy")
        done = office.command_line(today, last, "release", "activate")
        assert done.endswith("Nothing is held\n")
        assert done.startswith("The new release is active") == is_waiting
        more_writes()
    wait_until(lambda: "release" not in detail(office), "the dashboard shows no hold")

    office.snapshot(last)
    office.edit({})
    if old_library is today:
        refused = office.launch(today, last)
        assert refused.wait(TIMEOUT_SECONDS) != 0
        assert "cannot go on with the state of its cluster" in refused.output()
    elif HAS_NEW_RULES:
        office.wait_for_upgrade()
        office.check_refusal(old_library, last)
    else:
        office.start(old_library, last)

    office.edit(changes | COURIER)
    office.start(today, last)
    letters = [f"{number} for 0.80" for number in range(len(office.acknowledged))]
    wait_for_letters(office, last, len(letters))
    assert office.ask(last, "delivered") == letters
    assert office.log_lines(DIFFERS) == []
    return office.check_copies()


@pytest.mark.parametrize("size", [1, 3])
def test_a_held_upgrade_of_the_library_can_go_back(release, today, tmp_path, size):
    with TypedCluster(tmp_path, size, "post_office") as office:
        office.start(release)
        office.write(3)
        office.command_line(release, office.members[0], "release", "hold")
        go_back_and_forth(office, today, release, {})


@pytest.mark.parametrize("size", [1, 3])
def test_a_held_release_of_the_application_can_go_back(today, tmp_path, size):
    with TypedCluster(tmp_path, size, "post_office") as office:
        office.start(today)
        office.write(3)
        office.command_line(today, office.members[0], "release", "hold")
        state = go_back_and_forth(office, today, today, STAMPS)
        assert 0 < state["stamps"] < state["count"]
