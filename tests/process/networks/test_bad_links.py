"""One host's bad links do not stop a cluster of real processes.

A scenario fails unless writes resume. `bench.figures.networks` measures how soon they do.
"""

import pytest

from harness.networks import false_alarms, outages, slow_worker
from harness.networks.router import missing_router
from harness.networks.site import open_site
from harness.servers.proxies import missing_proxies

# One is needed. Split votes and a busy machine can add some.
ELECTIONS_MAX = 5


@pytest.fixture(autouse=True)
def _needs_router():
    if reason := missing_router():
        pytest.skip(reason)


def check_failover(directory, scenario, **options):
    with open_site(directory) as site:
        outage = scenario(site, **options)
        assert outage.lost_keys == []
        assert 1 <= outage.elections <= ELECTIONS_MAX


@pytest.mark.skipif("nginx" in missing_proxies(), reason="needs nginx")
def test_writes_resume_after_nginx_stops_on_the_leaders_host(tmp_path):
    check_failover(tmp_path, outages.stop_nginx)


def test_writes_resume_after_a_firewall_closes_the_leaders_port(tmp_path):
    check_failover(tmp_path, outages.close_port)


def test_writes_resume_while_the_leader_loses_large_packets(tmp_path):
    check_failover(tmp_path, outages.lose_large_packets)


@pytest.mark.parametrize(("round_trip_ms", "has_tls"), [(180, False), (300, True)])
def test_distant_members_under_uvicorn_elect_a_leader_that_stays(tmp_path, round_trip_ms, has_tls):
    check_failover(
        tmp_path, outages.lose_distant_leader, round_trip_ms=round_trip_ms, has_tls=has_tls
    )


def test_the_cache_fails_over_while_look_ups_are_slow(tmp_path):
    check_failover(tmp_path, outages.stop_during_slow_look_ups)


@pytest.mark.parametrize(
    "scenario",
    [
        false_alarms.pause_distant_leader,
        false_alarms.pause_leader_on_full_links,
        false_alarms.pause_leader_on_lossy_links,
        false_alarms.pause_leader_during_slow_look_ups,
    ],
)
def test_a_leader_that_pauses_is_not_taken_for_a_vanished_host(tmp_path, scenario):
    with open_site(tmp_path) as site:
        assert scenario(site) == 0


def test_a_worker_behind_a_slow_link_runs_each_large_task_once(tmp_path):
    with open_site(tmp_path) as site:
        drain = slow_worker.drain_members(site)
        assert sorted(drain.runs) == list(range(slow_worker.TASKS))
        # Tasks that crossed the link twice would exceed the bound.
        payload_bytes = slow_worker.TASKS * slow_worker.TASK_BYTES
        assert payload_bytes < drain.received_bytes < 2 * payload_bytes
