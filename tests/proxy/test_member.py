"""`rafthttp member` behind a proxy, and a program with nothing but the settings that it prints."""

import re
import shlex

import pytest
import trustme

from harness.pages import Terminal
from harness.servers.ports import free_ports
from harness.servers.proxies import Upstream, running_proxy

PROGRAM = "import sys, rafthttp; print(rafthttp.Client(sys.argv[1], timeout=60).cache.incr('a'))"


@pytest.mark.parametrize(
    ("template", "flags"),
    [
        ("nginx.conf", "--root-path /app1 --carrier websocket"),
        ("haproxy-tls.cfg", "--tls-at-proxy --tls-ca ca.pem --path /peers"),
    ],
)
def test_members_form_a_cluster_and_print_how_to_reach_it(tmp_path, template, flags):
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    pem = tmp_path / "proxy.pem"
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(pem)
    addresses = [f"127.0.0.1:{port}" for port in free_ports(4)]
    upstreams = [Upstream("n1", *addresses[:2]), Upstream("n2", *addresses[2:])]
    members = ",".join(upstream.listen for upstream in upstreams)
    with (
        running_proxy(tmp_path / "proxy", template, upstreams, PEM=str(pem)),
        Terminal(tmp_path) as terminal,
    ):
        for upstream in upstreams:
            server = terminal.start(
                f"rafthttp member --listen {upstream.node} --advertise {upstream.listen}"
                f" --members {members} {flags}"
            )
        terminal.ready(*(upstream.node for upstream in upstreams), path="/readyz")
        server.wait_for("URL for your settings")
        url = shlex.quote(re.search(r"rafthttp://\S+", server.output())[0])
        variables = " ".join(re.findall("Programs also need: (.*)", server.output()))
        terminal.run(f'$ {variables} python -c "{PROGRAM}" {url}\n1\n')
        terminal.run(f"$ {variables} rafthttp backup saved --url {url}\n")
