"""A cluster of the last release with format 1 switches to format 2, and skips no command."""

import re
import shutil
from datetime import UTC, datetime

import pytest

from harness.releases.clusters import DIFFERS, TOO_OLD, TypedCluster
from harness.releases.library import LAST_WITH_FORMAT_1, build
from harness.waiting import wait_until

pytestmark = [pytest.mark.wide, pytest.mark.process]


# The next release of the shop: a field, a command, and an attribute of a model and of a dataclass.
GROWN = {
    "    ticks: list[datetime]\n": """    ticks: list[datetime]
    pinned: list[int]

    @command
    def pin(self, number: int) -> tuple[list[int], str, int]:
        self.pinned = [number]
        return self.pinned, self.notes[number].colour, self.receipts[number].discount
""",
    "    text: str\n    tags:": "    text: str\n    colour: str = 'yellow'\n    tags:",
    "    total: Decimal\n": "    total: Decimal\n    discount: int = 5\n",
    "serve(node, write, jobs,": """async def pin(number):
    try:
        return await node.call(Shop.pin, number)
    except VersionError:
        return None

serve(node, pin, write, jobs,""",
    "Config, Node,": "Config, Node, VersionError,",
    # Both releases of the shop describe a value alike.
    "in vars(value).items()": "in vars(value).items() if field not in ('colour', 'discount')",
}

RENAMED = {
    **{name: f"New{name}" for name in ("Shop", "Order", "Card", "Size", "Position", "Receipt")},
    "type(value).__name__": "type(value).__name__.removeprefix('New')",
}


@pytest.fixture(scope="module")
def release():
    return build(LAST_WITH_FORMAT_1)


def test_after_the_switch_a_member_with_the_release_stops(release, today, tmp_path):
    with TypedCluster(tmp_path, module="theatre") as cluster:
        first, second, third = cluster.members

        def refuses_the_release(cause):
            cluster.write(3)
            cluster.check_refusal(release, third, cause)
            cluster.write(3)
            cluster.start(today, third)
            cluster.check_copies()

        cluster.start(release)
        cluster.write(3)
        cluster.snapshot(third)
        cluster.start(today, first, second)
        cluster.write(3)
        assert not cluster.ask(first, "keeps_offsets")
        cluster.start(today, third)
        cluster.wait_for_format_2()

        # The member takes a snapshot after the switch. The release falls back on its older one.
        cluster.servers[third].wait_for("Took snapshot")
        cluster.kill(third)  # the snapshot of a clean stop would push the older one out
        refuses_the_release(TOO_OLD)

        # It has only the log, as after a crash before the first snapshot.
        cluster.kill(third)
        shutil.rmtree(cluster.data_dir(third) / "snapshots")
        refuses_the_release(TOO_OLD)

        # It has only snapshots in format 2.
        cluster.snapshot(third)
        refuses_the_release("the table of sessions has version 2")


@pytest.mark.parametrize("cause", ["sell_seats", "issue_tickets"], ids=["hook", "shared object"])
def test_a_copy_that_drifted_under_the_release_is_reported_with_a_remedy(
    release, today, cause, tmp_path
):
    with TypedCluster(tmp_path, module="theatre") as cluster:
        first, _, drifted = cluster.members

        def reported():
            """Returns the leader's `health().differing`, or None while no member leads."""
            answers = (cluster.ask(member, "differing") for member in cluster.members)
            return next((one for one in answers if one is not None), None)

        cluster.start(release)
        cluster.ask(first, "call", name=cause)
        cluster.snapshot(drifted)
        cluster.start(release, drifted)
        cluster.ask(first, "call", name="pay")
        cluster.write(3)
        right = cluster.read(first)
        assert cluster.read(drifted) != right
        assert cluster.log_lines(DIFFERS) == []

        cluster.start(today)
        cluster.wait_for_format_2()
        assert cluster.read(first) == right
        for member in cluster.members:
            cluster.write()  # so the snapshots are at different entries, as in production
            cluster.snapshot(member)
        assert wait_until(reported, "a copy is reported") == ["n3"]
        line = re.compile(r" ERROR .* state of n3 differs .* `rafthttp repair ")
        assert any(map(line.search, cluster.log_lines(DIFFERS)))

        cluster.repair(drifted, first)
        wait_until(lambda: reported() == [], "no copy is reported")
        cluster.check_none_is_reported(earlier=len(cluster.log_lines(DIFFERS)))
        cluster.check_copies()


@pytest.mark.gate
def test_an_entry_of_the_release_that_now_fails_validation_is_applied(release, today, tmp_path):
    with TypedCluster(tmp_path, 1, "theatre") as cluster:
        (member,) = cluster.members
        cluster.start(release)
        cluster.ask(member, "review", stars=7)
        attempts = (cluster.ask(member, "remind", seconds=2**power) for power in range(6))
        due = datetime.fromisoformat(next(filter(None, attempts)))
        cluster.write(3)
        state = cluster.check_copies()
        cluster.kill(member)
        wait_until(lambda: datetime.now(UTC) > due, "the reminder is no longer in the future")

        limit = "stars: int = Field(le=5)"
        cluster.edit({"stars: int": limit, "BaseModel, Future": "BaseModel, Field, Future"})
        cluster.start(today)
        assert cluster.check_copies() == state
        cluster.wait_for_format_2()
        cluster.snapshot(member)
        cluster.start(today)
        assert cluster.check_copies() == state


def test_the_application_gains_fields_and_a_command_in_the_same_upgrade(release, today, tmp_path):
    with TypedCluster(tmp_path) as cluster:
        first, second, third = cluster.members
        cluster.start(release)
        with cluster.writing() as more_writes:
            more_writes()
            cluster.snapshot(first)  # the others replay their logs
            cluster.edit(GROWN)
            for member in cluster.members:
                cluster.start(today, member)
                more_writes()
                if member == second:
                    cluster.lead(second)
                    assert cluster.ask(second, "pin", number=0) is None
            cluster.wait_for_format_2()
            pinned = wait_until(
                lambda: cluster.ask(third, "pin", number=0), "the command is active"
            )
            assert pinned == [[0], "yellow", 5]
        cluster.check_none_is_reported()
        cluster.start(today, third)
        assert cluster.check_copies()["pinned"] == {"list": [0]}


@pytest.mark.parametrize(
    "upgrades",
    [[RENAMED], pytest.param([RENAMED, {}], marks=pytest.mark.soak)],
    ids=["once", "back"],
)
def test_classes_are_renamed_in_the_same_upgrade(release, today, upgrades, tmp_path):
    with TypedCluster(tmp_path) as cluster:
        cluster.start(release)
        with cluster.writing() as more_writes:
            for changes in upgrades:
                more_writes()
                cluster.snapshot(cluster.members[0])  # the others replay their logs
                cluster.edit(changes)
                for member in cluster.members:
                    cluster.start(today, member)
                    more_writes()
                cluster.wait_for_format_2()
        cluster.check_none_is_reported()
        cluster.check_copies()
