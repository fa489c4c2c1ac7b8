"""A release of the application under real web servers keeps every acknowledged write."""

import signal

import pytest

from harness.hosts import Hosts, gunicorn, uvicorn
from harness.hosts.checkpoints import last_checkpoint
from harness.waiting import TIMEOUT_SECONDS, wait_until

APPEND = "        self.writes.append(text)\n"
STRICTER = f"        if len(text) > 3:\n            raise ValueError('too long')\n{APPEND}"
FALSE_PROMISE = "    version = 2\n    oldest = 1\n"
"""This says that the release has kept the old rule."""
SERVERS = [
    pytest.param(gunicorn(workers=2), id="gunicorn"),
    pytest.param(uvicorn(workers=2), id="uvicorn"),
]


def test_a_reload_starts_the_new_member_from_a_snapshot(tmp_path):
    with Hosts(tmp_path, gunicorn(workers=1), size=1) as hosts:
        host = hosts[0]
        host.write("a long text")
        member = host.member()
        host.edit("shared.py", APPEND, STRICTER)
        host.send(signal.SIGHUP)
        host.member(other_than=member)
        host.wait_ready()
        assert host.read() == ["a long text"]
        assert "replay" not in host.output()


@pytest.mark.parametrize("server", SERVERS)
def test_a_killed_host_and_its_workers_get_the_state_back_or_answer_nothing(tmp_path, server):
    with Hosts(tmp_path, server) as hosts:
        leader = hosts.leader()
        host = hosts.others(leader)[0]
        leader.write("a long text")
        host.read()
        # The report of a member that answers slowly is missing, or older than the write.
        reports = [one["report"] for one in hosts.overview()["servers"]]
        index = max(report["applied_index"] for report in reports if report)
        wait_until(lambda: leader.write("a") and last_checkpoint(host) > index, "a checkpoint")
        written = leader.read()
        host.crash()
        host.edit("shared.py", APPEND, STRICTER)
        host.edit("shared.py", "    # more methods\n", FALSE_PROMISE)
        host.start()
        host.wait_ready()
        host.wait_for_workers()
        wait_until(lambda: "has taken the state of" in host.output(), "the repair")
        assert [host.read() for _ in range(6)] == [written] * 6

        hosts.lead(leader)
        leader.write("another long text")
        host.wait_for_output("its state differs from that of a majority")
        assert host.request("GET", "/raft/readyz").status == 503
        assert host.request("GET", "/raft/healthz").status == 200
        for reply in [host.request("GET", "/count") for _ in range(4)]:  # a client may ask others
            assert reply.status == 503 or reply.value() == len(written) + 1
        address = host.address
        assert hosts.administer(lambda admin: admin.repair(address, leader.id, TIMEOUT_SECONDS))
        host.wait_ready()
        wait_until(lambda: host.try_call("count").status == 200)
        assert host.read() == [*written, "another long text"]
