"""Three hosts under `rafthttp member`, with two sync workers each, are restarted behind nginx."""

import copy

import pytest

from harness.hosts import Hosts, gunicorn, supervised
from harness.hosts.history import check
from harness.hosts.load import Load
from harness.servers.ports import free_ports
from harness.servers.proxies import Proxy, Upstream

# A gunicorn that stops resets the connections in its queue. No worker has read their requests.
BALANCER = """
upstream hosts { @SERVERS@ }
server {
    listen @LISTEN@;
    location / {
        proxy_pass http://hosts;
        proxy_next_upstream error non_idempotent;
    }
}
"""


@pytest.mark.parametrize("listens", [False, pytest.param(True, marks=pytest.mark.soak)])
def test_a_rolling_restart_under_load_fails_no_request(tmp_path, listens):
    with Hosts(tmp_path, supervised(gunicorn(workers=2), listens=listens), starts=False) as hosts:
        for host in hosts:
            (host.code / "manage.py").unlink()
        hosts.start()
        visitor = copy.copy(hosts[0])
        visitor.server, (visitor.port,) = gunicorn(), free_ports(1)
        servers = " ".join(f"server 127.0.0.1:{one.app_port} max_fails=0;" for one in hosts)
        site = Upstream("site", f"127.0.0.1:{visitor.port}", "")
        proxy = Proxy("nginx", tmp_path / "nginx", BALANCER, [site], {"SERVERS": servers})
        try:
            proxy.start()
            with Load([visitor] * 8) as load:
                for host in (hosts.leader(), *hosts):
                    host.stop()
                    host.start()
                    host.wait_ready()
                    load.wait_for_more(20)
        finally:
            proxy.close()
        print(
            len(load.calls),
            "requests; the longest took",
            max(one.returned - one.called for one in load.calls),
        )
        assert load.failures() == []
        check(load.calls, hosts)
