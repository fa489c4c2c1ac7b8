"""A proxy without configuration for upgrades removes them, and a node that joins logs this."""

import re
from contextlib import closing
from pathlib import Path

import pytest

from harness.servers.proxies import ProxiedCluster, Proxy
from harness.waiting import wait_until
from rafthttp import form_cluster

# By default, nginx sends HTTP/1.0 to the node, without the headers `Connection` and `Upgrade`.
WITHOUT_UPGRADE = "server { listen @LISTEN@; location / { proxy_pass http://@NODE@; } }"


@pytest.mark.gate
@pytest.mark.parametrize("carrier", ["raw", "websocket", "auto"])
def test_a_joining_node_logs_that_a_proxy_removed_the_upgrade(tmp_path: Path, carrier: str) -> None:
    with closing(
        ProxiedCluster(tmp_path / "cluster", size=2, options=("--carrier", carrier))
    ) as cluster:
        proxy = Proxy("nginx", tmp_path / "proxy", WITHOUT_UPGRADE, cluster.upstreams, {})
        with closing(proxy):
            proxy.start()
            first, second = cluster.nodes
            form_cluster(cluster.directory, [first.member_address])
            cluster.start(first)
            cluster.start(second)
            sentence = re.compile(
                r"this node's own address: no stream to [0-9.:]+: expected 101, the peer answered"
                r" 400: a proxy in between may have removed the Upgrade header"
            )
            wait_until(lambda: sentence.search(second.output()), "the sentence is logged")
            assert "It asks to join anyway. A leader in Go will count it" in second.output()
            refusal = r"cannot join: .* answered 403: .* a proxy in between may have"
            wait_until(lambda: re.search(refusal, second.output()), "so is the refusal")
