"""What a blocked event loop and a new secret cost nodes with the default timeouts, in virtual time.

While a follower is blocked, it does not respond, and a leader steps down after
`leader_lease_timeout` without responses from a quorum. So if all servers block, 0.8 of this timeout
is the limit. If only the leader blocks, the limit is 0.8 of `heartbeat_timeout`, after which
followers start an election.
"""

import asyncio
import os
import random
from pathlib import Path

import pytest

from harness.clocks.virtual_time import in_virtual_time
from harness.raft.memory_cluster import Recorder
from harness.server_simulator.application import DefaultHosts
from harness.server_simulator.patches import SECRET
from rafthttp import Config

EVERYWHERE_SECONDS = 0.8 * Config().leader_lease_timeout
ALONE_SECONDS = 0.8 * Config().heartbeat_timeout


class Blocking(Recorder):
    seconds = 0.0

    def apply(self, log):
        asyncio.get_running_loop().spend(self.seconds)
        return super().apply(log)


async def started_hosts():
    def make_node(host):
        host.config = Config(host.id)
        host.fsm = Blocking()
        return host.new_node(host.fsm)

    async def idle(_host, _node):
        pass

    hosts = DefaultHosts(asyncio.get_running_loop(), random.Random(0), make_node, idle)
    await hosts.start()
    return hosts


async def keeps_its_leader(what, who, seconds):
    async def handler():
        hosts.loop.spend(seconds)

    hosts = await started_hosts()
    leader = hosts.leading()
    term = leader.raft.current_term
    follower = next(host for host in hosts.all if host is not leader)
    affected = {"leader": [leader], "follower": [follower], "all": hosts.all}[who]
    for host in affected:
        host.fsm.seconds = seconds
    for _ in range(2):
        if what == "handler":
            await asyncio.gather(*(host.spawn(handler()) for host in affected))
            await asyncio.sleep(seconds + 0.01)
        else:
            await hosts.run_in(leader, leader.node.apply(b"blocks"))
    await asyncio.sleep(3 * Config().heartbeat_timeout)
    return hosts.leading() is leader and leader.raft.current_term == term


@pytest.mark.wide
@pytest.mark.parametrize("who", ["leader", "follower", "all"])
@pytest.mark.parametrize("what", ["state machine", "handler"])
@in_virtual_time
async def test_a_short_block_of_the_event_loop_costs_no_leadership(what, who):
    """S75."""
    assert await keeps_its_leader(what, who, EVERYWHERE_SECONDS if who == "all" else ALONE_SECONDS)


@pytest.mark.parametrize("what", ["state machine", "handler"])
@in_virtual_time
async def test_a_long_block_of_the_event_loop_costs_leadership(what):
    assert not await keeps_its_leader(what, "leader", 4 * ALONE_SECONDS)


@pytest.mark.wide
@in_virtual_time
async def test_a_new_secret_delays_no_write(caplog):
    caplog.set_level("INFO", "rafthttp")
    hosts = await started_hosts()
    file = Path(os.environ["RAFTHTTP_SECRET_FILE"])
    new = "1" * 32

    async def write_at_every_node():
        async with asyncio.timeout(0.2):
            await asyncio.gather(*(host.spawn(host.node.apply(b"x")) for host in hosts.all))
        await asyncio.sleep(0.1)

    for secrets in ([SECRET, new], [new, SECRET], [new]):
        caplog.clear()
        await asyncio.to_thread(file.write_text, "\n".join(secrets))
        async with asyncio.timeout(5):
            while caplog.text.count("has changed and is in use") < len(hosts.all):
                await write_at_every_node()
    await write_at_every_node()
