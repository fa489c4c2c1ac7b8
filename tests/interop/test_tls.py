"""Members in Go and in Python form one cluster with TLS."""

import asyncio

import pytest

from harness.go_members.ledger import command
from harness.servers.proxies import Upstream, missing_proxies, running_proxy
from harness.servers.table import SERVERS, TlsFiles
from harness.waiting import TIMEOUT_SECONDS
from rafthttp.http import Handler, allow_everybody
from rafthttp.raft.errors import DifferentLeaderError
from rafthttp.raft.types import Leader


@pytest.mark.parametrize("shape", ["gp", "pg"])
def test_members_join_get_a_snapshot_fail_over_and_leave(make_cluster, tmp_path, shape):
    """Each join and leave goes through a follower, and every port demands a certificate."""
    cluster = make_cluster(shape, tls=TlsFiles.create(tmp_path), options={"trailing_logs": 0})
    first, follower = cluster.members
    assert cluster.start_all() is first
    cluster.apply(command("in-the-snapshot", bytes(1 << 20)))
    snapshot = first.post("snapshot")

    like_first, like_follower = map(cluster.add, shape)
    cluster.join(like_first, via=follower)
    cluster.join(like_follower, via=follower)
    assert cluster.wait_converged()["applied"] == 1
    for member in (like_first, like_follower):
        assert member.wait_serving()["first_index"] > snapshot["index"]
    output = "".join(member.output() for member in cluster.members)
    assert "whose leader sends no cluster id" in output
    assert ("redirecting the request to join" in output) == (shape == "gp")

    like_first.post("leave", via=follower.address)
    cluster.wait_suffrage(like_first, None)
    like_first.kill()

    first.kill()  # only the other language is left
    cluster.apply(command("after-the-failover"))
    first.start()
    assert cluster.wait_converged()["applied"] == 2

    leaving = follower if cluster.wait_stable() is like_follower else like_follower
    leaving.post("leave", via=first.address)
    cluster.wait_suffrage(leaving, None)
    leaving.kill()
    cluster.apply(command("after-the-leaves"))
    assert cluster.wait_converged()["applied"] == 3
    cluster.assert_logs_equal()


@pytest.mark.gate
@pytest.mark.skipif("nginx" in missing_proxies(), reason="nginx is not installed")
async def test_go_follows_the_redirect_of_a_handler_whose_proxy_ends_tls(make_cluster, tmp_path):
    """uvicorn learns of TLS from X-Forwarded-Proto."""
    tls = TlsFiles.create(tmp_path)
    pem = tmp_path / "proxy.pem"
    pem.write_text((tmp_path / "key.pem").read_text() + (tmp_path / "cert.pem").read_text())
    cluster = make_cluster("g", tls=tls)
    leader = cluster.start_all()
    joiner = cluster.add("g")
    follower = Handler(authorize=allow_everybody)
    async with SERVERS["uvicorn as it is"].serve(follower, None, 0) as port:
        proxied = Upstream("p1", cluster.free_address(), f"127.0.0.1:{port}")
        with running_proxy(tmp_path / "proxy", "nginx-tls.conf", [proxied], PEM=str(pem)):
            joiner.start(join=proxied.listen)
            change = await asyncio.wait_for(anext(follower.requests()), TIMEOUT_SECONDS)
            change.fail(DifferentLeaderError("a follower", leader=Leader("g1", leader.address)))
            await asyncio.to_thread(cluster.wait_voter, joiner)
