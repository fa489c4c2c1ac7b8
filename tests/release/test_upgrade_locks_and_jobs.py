"""A cluster of a release is upgraded while locks are held and awaited, and while jobs run.

Members and clients run `applications/depot.py`. A holder notes its fence again and again while it
holds a lock. Two holders at one time would show as a fence that is lower than the one before it.
"""

import json
import signal
from collections import Counter
from itertools import count, pairwise

import pytest

from harness.processes import preloads
from harness.processes.program import Program
from harness.releases.clusters import TypedCluster
from harness.servers.ports import free_ports
from harness.waiting import wait_until

pytestmark = [pytest.mark.wide, pytest.mark.timeout(600)]


class Depot(TypedCluster):
    """Members and clients. Each is known by the address at which it takes actions."""

    def __init__(self, directory):
        super().__init__(directory, module="depot")
        self.clients = {}
        self._numbers = count()
        (directory / "journal").touch()

    def start_client(self, library):
        address = f"127.0.0.1:{free_ports(1)[0]}"
        log = self.directory / f"client-{len(self.clients)}-{library.name}.log"
        self.clients[address] = Program(
            library.command("depot", "client"),
            cwd=self.directory,
            env=self.environment(library, self.members[0]) | {"RAFTHTTP_ADDRESS": address},
            log=log,
            preloaded=preloads.FASTAPI,
        )
        self._started.append(self.clients[address])
        return address

    def restart(self, library, member):
        """The member starts from a snapshot with claims and runs, and asks for locks again."""
        if self.servers[member].poll() is None:
            self.snapshot(member)
        self.start(library, member)
        output = self.servers[member].output()
        assert "refuses snapshot" not in output
        assert "cannot be restored" not in output
        self.ask(member, "contend")

    def notes(self, what=None):
        """Returns the lines of the journal in the order of their times."""
        *lines, _ = (self.directory / "journal").read_text().split("\n")
        notes = sorted(map(json.loads, lines), key=lambda one: one["at"])
        assert [one for one in notes if one["what"] == "error"] == []
        return [one for one in notes if what in (None, one["what"])]

    def queue_up(self, name, holder, waiters):
        """Each waiter asks once the one before it is in the queue."""
        self.ask(holder, "hold", names=[name])
        for place, waiter in enumerate(waiters, 1):
            self.ask(waiter, "wait", names=[name], label=place)
            self.wait_for_waiters(name, place)

    def wait_for_waiters(self, name, number):
        wait_until(
            lambda: self.ask(self.members[0], "waiters", name=name) == number,
            f"{number} wait for {name}",
        )

    def serve_queue(self, name, holder, number):
        """Releases a lock that was never lost, and returns the turns of its waiters."""
        assert self.ask(holder, "release", name=name) is None

        def turns():
            found = [one for one in self.notes(name) if "label" in one]
            return len(found) == number and found

        return wait_until(turns, f"all waiters for {name} are served")

    def check_order(self, name, holder, number):
        turns = self.serve_queue(name, holder, number)
        assert [one["label"] for one in turns] == list(range(1, number + 1))

    def check_many_waiters(self, client, many):
        name, holder = f"crowd/{next(self._numbers)}", self.members[1]
        self.ask(holder, "hold", names=[name])
        self.ask(client, "wait", names=[name] * many)
        self.wait_for_waiters(name, many)
        queued = self.request("GET", "/status", self.members[0]).json()["last_index"]
        turns = self.serve_queue(name, holder, many)
        assert max(one["fence"] for one in turns) <= queued, "a waiter has lost its place"

    def check_all_goes_on(self, leader, clients):
        """With this leader, everybody is served in order and gets turns, and the jobs run."""
        self.lead(leader)
        since = self.notes()[-1]["at"]
        number = next(self._numbers)
        parties = [*self.members, *clients]
        holder, *waiters = parties[number % len(parties) :] + parties[: number % len(parties)]
        self.queue_up(f"line/{number}", holder, waiters)
        self.check_order(f"line/{number}", holder, len(waiters))
        self.write()

        def missing():
            new = [one for one in self.notes() if one["at"] > since]
            served = {one["who"] for one in new if one["what"] == "counter"}
            return {*parties, "job/guard", "job/patrol"} - served - {one["what"] for one in new}

        wait_until(lambda: not missing(), "everybody has had a turn, and both jobs have run")

    def check_killed_holders(self, member, client, heir):
        """Kills a member and a client with locks. Another member gets all of those."""
        names = []
        for holder in (member, client):
            names += (own := [f"left/{next(self._numbers)}" for _ in range(20)])
            self.ask(holder, "hold", names=own, is_doomed=True)
        self.snapshot(member)
        self.kill(member)
        self.clients[client].stop(signal.SIGKILL)
        self.ask(heir, "wait", names=names)
        wait_until(lambda: {one["what"] for one in self.notes()} >= set(names), "all are free")

    def check_journal(self):
        notes, fences = self.notes(), {}
        for one in notes:
            if "fence" in one:
                assert one["fence"] >= fences.get(one["what"], 0), f"a second holder: {one}"
                fences[one["what"]] = one["fence"]
        assert len(self.notes("moved in")) == 1

        # A run is complete once the log says so. It may be repeated only if its process stopped
        # before that, or has logged that it failed.
        runs = self.notes("job/patrol")
        last_runs = {one["pid"]: one for one in runs}
        repeated = Counter()
        for before, after in pairwise(runs):
            assert after["due"] >= before["due"]
            if after["due"] == before["due"] and before is not last_runs[before["pid"]]:
                repeated[before["due"]] += 1
        failures = [line for line in self.log_lines("patrol") if " INFO " not in line]
        failures = [line for line in failures if "is still busy" not in line]
        assert repeated.total() <= len(failures), repeated


def test_locks_and_jobs_hold_during_a_rolling_upgrade(release, today, tmp_path):
    with Depot(tmp_path) as depot:
        first, second, third = depot.members
        depot.start(release)
        clients = old, new = depot.start_client(release), depot.start_client(today)
        doomed_old, doomed_new = depot.start_client(release), depot.start_client(today)
        for party in (*depot.members, *clients):
            depot.ask(party, "contend")

        # The run that happens once is complete when its lock is free again.
        (moved_in,) = wait_until(lambda: depot.notes("moved in"), "the job has run once")
        depot.ask(first, "wait", names=[moved_in["lock"]])
        wait_until(lambda: depot.notes(moved_in["lock"]), "that run is complete")

        # These two locks are held and awaited until the end.
        depot.queue_up("vault/old", old, [new, old, new])
        depot.queue_up("vault/new", new, [old, new, old])
        depot.check_all_goes_on(third, clients)
        depot.check_many_waiters(new, 70)  # more than a client has connections

        depot.restart(today, first)
        depot.check_all_goes_on(third, clients)  # an old leader of a new follower
        depot.check_all_goes_on(first, clients)  # a new leader of old followers
        depot.check_killed_holders(first, doomed_new, heir=second)
        depot.restart(release, first)  # back, on a snapshot of today's code
        depot.check_all_goes_on(first, clients)

        depot.restart(today, first)
        depot.restart(today, second)
        depot.check_all_goes_on(third, clients)  # the only old member leads
        depot.lead(second)
        depot.check_killed_holders(third, doomed_old, heir=first)
        depot.restart(release, third)  # it applies what today's code wrote to remove its claims
        depot.check_all_goes_on(second, clients)
        assert not depot.is_upgraded()

        depot.restart(today, third)
        depot.wait_for_upgrade()
        depot.check_all_goes_on(third, clients)
        depot.check_many_waiters(old, 70)
        depot.check_none_is_reported()
        depot.check_order("vault/old", old, 3)
        depot.check_order("vault/new", new, 3)
        depot.check_copies()
        depot.check_journal()


def test_an_operator_releases_a_lock_beside_old_members_and_an_old_client_learns_it(
    release, today, tmp_path
):
    def lock_command(*arguments):
        program = depot.spawn(today, first, "rafthttp", "lock", *arguments)
        wait_until(lambda: not program.running, "the command ends")
        return program.stop(), program.output()

    with Depot(tmp_path) as depot:
        first = depot.members[0]
        depot.start(release)
        old = depot.start_client(release)
        depot.queue_up("vault", old, [old])

        # The holder's claim comes from a snapshot of the release.
        depot.restart(today, first)
        depot.lead(first)
        assert "vault" in lock_command("list")[1]
        assert "can no longer renew vault" in lock_command("release", "vault", "--yes")[1]
        depot.restart(today, first)
        wait_until(lambda: "label" in depot.notes("vault")[-1], "the waiter has its turn")
        assert depot.ask(old, "release", name="vault").startswith("LockLostError")
        fences = [note["fence"] for note in depot.notes("vault")]
        assert fences == sorted(fences)
        depot.check_none_is_reported()
