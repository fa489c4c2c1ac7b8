"""Three real members take a change of type under load, with a pause and no code for the past."""

import time
from decimal import Decimal

import httpx
import pytest

from harness.releases.clusters import DIFFERS, TypedCluster
from harness.waiting import TIMEOUT_SECONDS, wait_until

pytestmark = [pytest.mark.wide, pytest.mark.timeout(600)]

EUROS = {"HAS_EUROS = False": "HAS_EUROS = True"}


class TillCluster(TypedCluster):
    """Members that run `applications/till.py`."""

    def __init__(self, directory):
        super().__init__(directory, module="till")

    def release(self, library, member, step):
        """Returns the exit code and the output of a command of `rafthttp release`."""
        program = self.spawn(library, member, "rafthttp", "release", step)
        wait_until(lambda: not program.running, f"`release {step}` ends")
        return program.stop(), program.output()

    def pause(self, library, member):
        """Pauses as an operator does, who repeats the command after an election."""
        wait_until(lambda: self.release(library, member, "pause")[0] == 0, "the pause")

    def check_orders(self, member):
        """Checks that a copy has exactly the acknowledged orders, in euros."""
        state = self.read(member)
        count = len(self.acknowledged)
        assert self.acknowledged == list(range(1, count + 1)), "each order has run once"
        assert state["count"] == count
        prices = {
            number: Decimal(order["Order"]["price"]["Decimal"])
            for number, order in state["orders"]["dict"]
        }
        # 25 cents are a part of each price, and the command adds 50 for postage.
        assert prices == {number: number + Decimal("0.75") for number in range(count)}


def restart_together(till, today):
    for member in till.members:
        till.servers[member].stop()
    till.start(today)


def restart_one_by_one(till, today):
    first, second, last = till.members
    till.start(today, first)
    till.lead(first)
    assert till.read(last)["count"] == len(till.acknowledged), "an old member goes on reading"
    till.kill(second)
    till.start(today, second)
    till.start(today, last)


@pytest.mark.parametrize("restart", [restart_together, restart_one_by_one])
def test_every_acknowledged_order_is_exact_after_a_paused_release(restart, today, tmp_path, capsys):
    with TillCluster(tmp_path) as till:
        first = till.members[0]
        till.start(today)
        with till.writing() as more_writes:
            more_writes()
            till.pause(today, first)
            # An order from just before the pause gets its answer, if need be by a retry.
            wait_until(lambda: till.read(first)["count"] == len(till.acknowledged), "all answers")
            paused_since = till.request("GET", "/servers", first).json()["paused_since"]
            till.edit(EUROS)
            restart(till, today)
            assert "Active: release 2 (" in till.command_line(today, first, "release", "wait")
            seconds = time.time() - paused_since
            more_writes()
            till.wait_for_comparison()
        for member in till.members:
            till.check_orders(member)
        assert till.log_lines(DIFFERS) == []
    with capsys.disabled():
        print(f"\n{restart.__name__}: {seconds:.1f} s from the pause to the end of `release wait`")


def test_members_of_both_versions_take_a_pause_from_either_command_line(release, today, tmp_path):
    with TillCluster(tmp_path) as till:
        first, _, last = till.members
        till.start(release)
        till.start(today, first)

        def is_refused_by_the_pause(member):
            order = {"number": len(till.acknowledged)}
            url = f"http://{member}/write"
            response = httpx.post(url, json=order, timeout=TIMEOUT_SECONDS, trust_env=False)
            return response.status_code == 503 and response.json()["outcome"] == "definite"

        for leader in (first, last):
            for library in (today, release):
                till.lead(leader)
                till.write(3)
                till.pause(library, last if leader is first else first)  # through a follower
                for member in till.members:
                    assert is_refused_by_the_pause(member), member
                    assert till.read(member)["count"] == len(till.acknowledged)
                resumed = till.command_line(library, last, "release", "resume")
                assert "no longer paused" in resumed
        till.write(3)
        till.check_none_is_reported()
        assert till.acknowledged == list(range(1, len(till.acknowledged) + 1)), "each has run once"
