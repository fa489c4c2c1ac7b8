"""Single processes of the previous release become hosts with workers, on the same data."""

from pathlib import Path

import pytest

from harness.hosts import FASTAPI, Hosts, gunicorn, single, uvicorn
from harness.hosts.history import check
from harness.hosts.load import HOLD, LASTING_LOCKS, Load
from harness.releases.library import PREVIOUS, build
from harness.waiting import TIMEOUT_SECONDS, wait_until


@pytest.mark.parametrize(
    ("servers", "stops_the_leader"),
    [
        pytest.param([uvicorn(), gunicorn(), gunicorn(app=FASTAPI)], True, id="mixed"),
        pytest.param([uvicorn()] * 3, False, id="asgi", marks=pytest.mark.soak),
        pytest.param([gunicorn()] * 3, False, id="wsgi", marks=pytest.mark.soak),
    ],
)
def test_a_rolling_upgrade_to_workers_fails_no_call_at_the_other_hosts(
    tmp_path: Path, servers, stops_the_leader: bool
) -> None:
    release = build(PREVIOUS)
    with Hosts(tmp_path, single(release), variables=LASTING_LOCKS) as hosts:
        first = hosts[0]
        assert first.request("GET", "/process").value()["package"].startswith(str(release.source))
        with Load(hosts) as load:
            # The first workers then load a snapshot of the release, and a log behind it.
            wait_until(
                lambda: hosts.administer(lambda one: one.snapshot(first.address, TIMEOUT_SECONDS))
            )
            load.wait_for_more()
        calls = load.calls

        for number, (host, server) in enumerate(zip(hosts, servers, strict=True)):
            hosts.lead(host if stops_the_leader else hosts[number - 1])
            with Load(hosts.others(host), with_locks=True) as load:
                host.stop()
                load.wait_for_more()
                host.start(server)
                host.wait_ready()
                load.wait_for_more()
            assert load.failures() == []
            calls += load.calls

        with Load(hosts, with_locks=True) as load:
            load.wait_for_more()
            load.wait_for_more(1, HOLD)
        assert load.failures() == []
        check(calls + load.calls, hosts)
        for host in hosts:
            assert len(host.members()) == 1
            assert "differs from" not in host.output()
