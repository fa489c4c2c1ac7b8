"""Hosts go from the automatic start of the previous release to `rafthttp member`, and back."""

from dataclasses import replace

from harness.hosts import Hosts, gunicorn, supervised, uvicorn
from harness.hosts.history import check
from harness.hosts.load import Load
from harness.releases.library import PREVIOUS, build


def test_a_rolling_change_to_the_command_and_back_loses_nothing(tmp_path):
    servers = [gunicorn(workers=2), uvicorn(workers=1), gunicorn("--threads", "4", workers=1)]
    release = build(PREVIOUS)
    with Hosts(tmp_path, [replace(one, library=release) for one in servers]) as hosts:
        calls = []

        def change(host, server, mark=None):
            with Load(hosts.others(host)) as load:
                host.stop()
                if mark is not None:
                    mark.unlink()
                host.start(server)
                host.wait_ready()
                load.wait_for_more(2)
            assert load.failures() == []
            calls.extend(load.calls)

        for host, server in zip(hosts, servers, strict=True):
            (host.code / "manage.py").unlink()
            change(host, supervised(server, listens=host is hosts[2]))
        for host, server in zip(hosts, servers, strict=True):
            change(host, server, host.data_dir / "member-command")
        check(calls, hosts)
