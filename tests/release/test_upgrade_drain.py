"""Three real members take a drained release under load, and no deployment repeats a task."""

import re
from decimal import Decimal
from typing import NamedTuple

import pytest

from harness.releases.clusters import DIFFERS, TypedCluster
from harness.waiting import wait_until

pytestmark = [pytest.mark.wide, pytest.mark.timeout(600)]

DRAIN = ("rafthttp", "release", "pause", "--drain")
RUNS_UNFINISHED = 5


class Mail(NamedTuple):
    order: int
    euros: Decimal
    sender: str


class MailingCluster(TypedCluster):
    """Members that run `applications/mailing_till.py`."""

    def __init__(self, directory):
        super().__init__(directory, module="mailing_till")

    def mails(self):
        path = self.directory / "mails"
        lines = path.read_text().splitlines() if path.exists() else []
        return [Mail(int(order), Decimal(euros), by) for order, euros, by in map(str.split, lines)]

    def overview(self, member):
        return self.request("GET", "/servers", member).json()

    def drain(self, library, member):
        """Returns the exit code and the output of `rafthttp release pause --drain`."""
        program = self.spawn(library, member, *DRAIN)
        wait_until(lambda: not program.running, "the command ends")
        return program.stop(), program.output()

    def pause_after_drain(self, library, member):
        """Returns what `drain` does, or None if the command has not paused the cluster."""
        code, text = self.drain(library, member)
        return (code, text) if code in (0, RUNS_UNFINISHED) else None

    def noted_orders(self, member):
        return self.read(member)["mailed"]["list"]


def test_only_the_runs_of_a_leader_that_is_killed_in_the_drain_repeat(today, tmp_path):
    slow_server = tmp_path / "slow-mail-server"
    with MailingCluster(tmp_path) as till:
        leader, follower, _ = till.members
        till.start(today)
        till.lead(leader)
        with till.writing() as more_writes:
            more_writes()
            slow_server.touch()
            earlier_count = len(till.mails())
            wait_until(
                lambda: len({mail.sender for mail in till.mails()[earlier_count:]}) == 3,
                "each member runs a task",
            )
            command = till.spawn(today, follower, *DRAIN)
            wait_until(lambda: "draining_since" in till.overview(follower), "the drain")
            more_writes()  # commands still pass, and their tasks wait
            till.lead(leader)
            till.kill(leader)
            mails_at_kill = till.mails()
            wait_until(lambda: not command.running, "the command ends")
            assert command.stop() == 4, command.output()
            assert "The drain may go on" in command.output()

            more_writes()
            noted = till.noted_orders(follower)
            interrupted = [
                mail.order
                for mail in mails_at_kill
                if mail.sender == till.id(leader) and mail.order not in noted
            ]
            assert interrupted
            slow_server.unlink()
            till.start(today, leader)
            code, text = wait_until(lambda: till.pause_after_drain(today, follower), "the pause")
            lost_on = set(re.findall(r"on (n\d), whose process was lost", text))
            assert (code, lost_on) == (RUNS_UNFINISHED, {till.id(leader)}), text
            assert till.mails() == mails_at_kill, "no task has begun since"
            ended = [mail.order for mail in mails_at_kill if mail.order not in interrupted]
            assert sorted(till.noted_orders(follower)) == sorted(ended)
            # An order from just before the pause gets its answer, if need be by a retry.
            wait_until(
                lambda: till.read(follower)["count"] == len(till.acknowledged), "all answers"
            )

            till.edit({"HAS_EUROS = False": "HAS_EUROS = True"})
            for member in till.members:
                till.start(today, member)
            assert "Active: release 2 (" in till.command_line(today, follower, "release", "wait")
            more_writes()
            till.wait_for_comparison()

        orders = list(range(len(till.acknowledged)))
        assert till.acknowledged == [order + 1 for order in orders], "each order has run once"
        wait_until(lambda: len(till.noted_orders(follower)) >= len(orders), "all tasks end")
        prices = {order: order + Decimal("0.25") for order in orders}
        for member in till.members:
            stored = till.read(member)["prices"]["dict"]
            assert {order: Decimal(price["Decimal"]) for order, price in stored} == prices
            assert sorted(till.noted_orders(member)) == orders
        assert sorted(mail.order for mail in till.mails()) == sorted(orders + interrupted)
        assert all(mail.euros == prices[mail.order] for mail in till.mails())
        assert till.log_lines(DIFFERS) == []
        assert till.log_lines("no process has the task") == []


def test_members_and_commands_of_both_versions_take_a_drain(release, today, tmp_path):
    with MailingCluster(tmp_path) as till:
        first, _, last = till.members
        till.start(release)
        till.start(today, first)
        for leader, library in ((first, release), (last, today)):
            till.lead(leader)
            till.write(3)
            wait_until(lambda library=library: till.drain(library, first)[0] == 0, "the drain")
            mailed = sorted(mail.order for mail in till.mails())
            assert sorted(till.noted_orders(first)) == mailed, "each task that began has ended"
            assert "no longer paused" in till.command_line(library, last, "release", "resume")
        orders = list(range(len(till.acknowledged)))
        wait_until(lambda: len(till.noted_orders(first)) >= len(orders), "all tasks end")
        assert sorted(mail.order for mail in till.mails()) == orders
