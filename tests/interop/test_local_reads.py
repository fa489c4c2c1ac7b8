"""A member in Go could lead without honouring leases, so its cluster has none.

A node with a `StateMachine` refuses `trust=`, so such a member cannot join, and gets no entries.
But an application can still put it into the configuration.
"""

import sys

import pytest

from harness.hosts import Hosts, single
from harness.hosts.local_reads import ASGI, Watch, check_no_lease, figures
from harness.waiting import wait_until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has local reads")

ADD = """
async def add(_, name, address):
    return answer(await node.raft.add_nonvoter(name, address))

urlpatterns = [
    path("add/<name>/<address>", add),
"""


def test_leases_end_when_a_member_in_go_is_added_and_return_after_its_removal(
    make_cluster, tmp_path
):
    (go,) = make_cluster("g").members
    go.start()
    hosts = Hosts(tmp_path / "hosts", single(app=ASGI), size=2, variables={"RAFTHTTP_WORKERS": "0"})
    for host in hosts:
        host.edit("local_urls.py", "urlpatterns = [", ADD)
    with hosts:
        first, second = hosts
        watches = [Watch(first, second), Watch(second, first)]
        for watch in watches:
            watch.check_hits()

        go.wait_serving()
        path = f"/add/{go.id}/{go.address}"
        wait_until(lambda: hosts.leader().request("POST", path).status == 200, "it is added")
        wait_until(lambda: not any(figures(host).lease for host in hosts), "the leases end")
        check_no_lease(*watches)

        hosts.lead(*hosts.others(hosts.leader()))
        check_no_lease(*watches)

        def is_removed():
            hosts.administer(lambda one: one.remove(first.address, go.id, 5))
            return len(hosts.overview()["servers"]) == len(hosts)

        wait_until(is_removed, "the member in Go is removed")
        for watch in watches:
            watch.check_hits()
