"""Hosts with the workers and adapters of the previous release are upgraded one by one."""

from dataclasses import replace

from harness.hosts import FASTAPI, Hosts, gunicorn, uvicorn
from harness.hosts.history import check
from harness.hosts.load import HOLD, LASTING_LOCKS, Load
from harness.hosts.servers import TODAY
from harness.releases.clusters import DIFFERS, HAS_NEW_RULES, UPGRADED
from harness.releases.library import PREVIOUS, build
from harness.waiting import TIMEOUT_SECONDS, wait_until
from rafthttp.version import VERSION

HITS_LEFT = """
def hits_left(_):
    return JsonResponse(limiter.get_window_stats(parse("1000/year"), "all").remaining, safe=False)

urlpatterns = [
    path("left", hits_left),
"""


def snapshot(hosts, host):
    wait_until(lambda: hosts.administer(lambda one: one.snapshot(host.address, TIMEOUT_SECONDS)))


def is_upgraded(hosts):
    return any(UPGRADED in host.output() for host in hosts)


def wait_for_upgrade(hosts):
    if HAS_NEW_RULES:
        wait_until(lambda: is_upgraded(hosts), "the activation of today's rules")


def change(host, library):
    host.stop()
    host.start(replace(host.server, library=library))
    host.wait_ready()


def test_a_rolling_upgrade_of_workers_with_a_rollback_fails_no_call_at_the_other_hosts(tmp_path):
    release = build(PREVIOUS)
    servers = [uvicorn(workers=2), gunicorn(workers=2), gunicorn(app=FASTAPI, workers=2)]
    old_servers = [replace(one, library=release) for one in servers]
    with Hosts(tmp_path, old_servers, variables=LASTING_LOCKS) as hosts:
        first, second, third = hosts
        calls = []

        def change_under_load(host, library):
            hosts.lead(host)
            with Load(hosts.others(host), with_locks=True) as load:
                change(host, library)
                load.wait_for_more()
            assert load.failures() == []
            calls.extend(load.calls)
            assert (
                host.request("GET", "/process").value()["package"].startswith(str(library.source))
            )

        def versions():
            reports = [one["report"] for one in hosts.overview()["servers"]]
            return [one and one["version"] != VERSION for one in reports]

        change_under_load(first, TODAY)
        snapshot(hosts, first)
        change_under_load(first, release)  # back, on a snapshot of today's code
        change_under_load(first, TODAY)
        change_under_load(second, TODAY)
        wait_until(lambda: versions() == [False, False, True], "only one member has the release")
        assert not is_upgraded(hosts)
        change_under_load(third, TODAY)

        with Load(hosts, with_locks=True) as load:
            wait_for_upgrade(hosts)
            load.wait_for_more()
            load.wait_for_more(1, HOLD)
        assert load.failures() == []
        check(calls + load.calls, hosts)
        for host in hosts:
            assert len(host.members()) == 1
            assert DIFFERS not in host.output()


def test_the_sessions_and_rate_limits_of_django_outlast_a_rolling_upgrade(tmp_path):
    server = gunicorn("--preload", app="limited_wsgi:application", workers=2)
    variables = {"DJANGO_SETTINGS_MODULE": "limited_django"}
    release = replace(server, library=build(PREVIOUS))
    hosts = Hosts(tmp_path, release, variables=variables)
    for host in hosts:
        host.edit("limited_django.py", "urlpatterns = [", HITS_LEFT)
    cookies = {}

    def visit():
        """At each host, a user logs in and is counted. Every host knows all users and hits."""
        for host in hosts:
            user = f"user{len(cookies)}"
            cookies[user] = f"sessionid={host.request('POST', f'/login/{user}').value()}"
            assert host.request("GET", "/limited").status == 200
        for host in hosts:
            assert host.request("GET", "/left").value() == 1000 - len(cookies)
            for user, cookie in cookies.items():
                assert host.request("GET", "/user", None, {"Cookie": cookie}).value() == user

    with hosts:
        visit()
        snapshot(hosts, hosts[0])  # the others replay their logs
        for host in hosts:
            visit()
            change(host, TODAY)
        wait_for_upgrade(hosts)
        visit()
        for host in hosts:
            assert DIFFERS not in host.output()
