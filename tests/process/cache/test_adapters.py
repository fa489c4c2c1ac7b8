"""Limits and sessions through `rafthttp.contrib`, in real web servers."""

import itertools
import re
import signal
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

from harness.hosts import Hosts, gunicorn, kill, single
from harness.waiting import wait_until

DJANGO = {"DJANGO_SETTINGS_MODULE": "limited_django"}
SLOWAPI = single(app="limited_fastapi:app")

WITH_TEST_CLIENT = """
from fastapi.testclient import TestClient
from limited_fastapi import app
with TestClient(app) as client:
    print(*(client.get("/limited").status_code for _ in range(4)), client.get("/visits").text)
"""


def ask_while_the_leader_is_killed(hosts):
    """Return the replies to requests at all hosts, which go on until 100 were refused."""
    replies, refused = [], []

    def ask(host):
        while len(refused) < 100:
            replies.append(reply := host.request("GET", "/limited"))
            assert reply.status in (200, 429, 504), reply  # an adapter's error is never definite
            assert len(replies) < 50_000
            if reply.status == 429:
                refused.append(reply)

    with ThreadPoolExecutor(15) as pool:
        member, term = hosts.leader().member(), hosts.term()
        asking = [pool.submit(ask, host) for host in [*hosts] * 5]
        wait_until(lambda: len(replies) >= 300 or asking[0].done())
        kill(member)
        assert len(replies) < 1000
        for one in asking:
            one.result()
    assert hosts.term() > term
    return replies


def wait_until_the_page_is_cached(host):
    """It may be a new page: a request that missed the cache in an outage can store it later."""
    wait_until(
        lambda: len({host.request("GET", "/page").value() for _ in range(20)}) == 1,
        "the page comes from the cache",
    )


def read_in_two_workers(host):
    """Return the pids that answered. One request at a time may always reach the same worker."""
    with ThreadPoolExecutor(2) as pool:
        replies = pool.map(host.request, ["GET"] * 2, ["/read?hold=0.1"] * 2)
    return [reply.value() for reply in replies]


def test_twelve_workers_share_a_limit_and_sessions_while_the_leader_is_killed(tmp_path):
    server = gunicorn("--preload", app="limited_wsgi:application", workers=4)
    with Hosts(tmp_path, server, variables=DJANGO) as hosts:

        def cookie_of(user, host):
            return {"Cookie": f"sessionid={host.request('POST', f'/login/{user}').value()}"}

        early = cookie_of("ann", hosts.leader())
        replies = ask_while_the_leader_is_killed(hosts)
        admitted = [reply.value() for reply in replies if reply.status == 200]
        perhaps_counted = sum(reply.status == 504 for reply in replies)
        assert 1000 - perhaps_counted <= len(admitted) <= 1000
        assert len(set(admitted)) == 12
        for host in hosts:
            host.wait_ready()
        for one, other in itertools.permutations(hosts, 2):
            assert other.request("GET", "/user", None, cookie_of(one.id, one)).value() == one.id
            assert other.request("GET", "/user", None, early).value() == "ann"


def test_slowapi_needs_no_setting_under_uvicorn_and_under_the_test_client(tmp_path):
    server = replace(SLOWAPI, variables={"LIMIT": "3/hour"})
    with Hosts(tmp_path, server, size=1, has_settings=False, starts=False) as (host,):
        host.start()
        host.wait_for_output("Uvicorn running")
        assert [host.request("GET", "/limited").status for _ in range(4)] == [200, 200, 200, 429]
        assert host.request("GET", "/visits").value() == 1
        tested = host.run("-c", WITH_TEST_CLIENT)
        assert tested.stdout == "200 200 200 429 1\n", tested.stderr


def test_a_loop_that_slowapi_blocks_gets_free_to_start_the_next_member(tmp_path):
    # A call that waited for this timeout would outlast the request, however busy the machine is.
    variables = {"LIMIT": "3/hour", "STORAGE_URI": "rafthttp://?timeout=600"}
    server = replace(SLOWAPI, variables=variables)
    with Hosts(tmp_path, server, size=1, has_settings=False, starts=False) as (host,):
        host.start()
        host.wait_for_output("Uvicorn running")
        assert host.request("GET", "/limited").status == 200
        kill(host.member())
        assert host.request("GET", "/limited").status in (200, 503, 504)
        wait_until(lambda: host.request("GET", "/limited").status == 200)


def test_a_site_that_loses_its_quorum_computes_its_cached_pages(tmp_path):
    server = gunicorn("--preload", app="cached_site:application", workers=2)
    with Hosts(tmp_path, server, variables={"CALL_TIMEOUT": "600"}) as hosts:
        host, *others = hosts
        pages = []

        def visit():
            while len(set(pages)) < 200 and len(pages) < 20_000:
                reply = host.request("GET", "/page")
                assert reply.status == 200, reply
                pages.append(reply.value())

        cached = host.request("GET", "/page").value()
        with ThreadPoolExecutor(6) as pool:
            visits = [pool.submit(visit) for _ in range(6)]
            wait_until(lambda: len(pages) >= 100 or visits[0].done())
            assert set(pages) == {cached}
            for other in others:
                other.crash()
            for one in visits:
                one.result()
        assert len(set(pages)) >= 200
        for other in others:
            other.start()
        wait_until_the_page_is_cached(host)


def test_the_member_counts_the_errors_that_all_workers_have_ignored(tmp_path):
    server = gunicorn("--preload", app="cached_site:application", workers=2)
    with Hosts(tmp_path, server, size=2, variables={"CALL_TIMEOUT": "1"}) as (host, other):

        def ignored():
            metrics = host.request("GET", "/metrics").text
            return float(re.search(r"(?m)^raft_adapter_ignored_errors_total (.+)", metrics)[1])

        assert ignored() == 0
        other.crash()
        wait_until(lambda: host.request("GET", "/raft/readyz").status != 200)
        with ThreadPoolExecutor(2) as pool:
            replies = pool.map(host.request, ["GET"] * 4, ["/read"] * 4)
        assert len({reply.value() for reply in replies}) == 2
        wait_until(lambda: ignored() >= 4)
        assert ignored() == 4


def test_a_call_waits_for_a_member_that_starts_again(tmp_path):
    server = gunicorn("--preload", app="cached_site:application", workers=1)
    with Hosts(tmp_path, server, size=1, variables={"CALL_TIMEOUT": "600"}) as (host,):
        cached = host.request("GET", "/page").value()
        (host.code / "slow").touch()
        kill(host.member())
        assert host.request("GET", "/page").value() == cached


def test_a_new_worker_fails_at_once_in_an_outage_that_another_has_found(tmp_path):
    server = gunicorn("--preload", app="cached_site:application", workers=1)
    with Hosts(tmp_path, server, size=2, variables={"CALL_TIMEOUT": "600"}) as (host, other):
        cached = host.request("GET", "/page").value()
        other.crash()
        wait_until(lambda: host.request("GET", "/page").value() != cached)
        (first,) = host.workers()
        host.send(signal.SIGTTIN)
        wait_until(lambda: set(read_in_two_workers(host)) - {first}, "the new worker answers")
        other.start()
        wait_until_the_page_is_cached(host)
