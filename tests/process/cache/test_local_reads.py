"""Each kind of process on a member's host reads fresh values from the table."""

import sys
from contextlib import ExitStack, contextmanager, nullcontext
from functools import partial

import pytest

from harness.hosts import Hosts, gunicorn, kill, supervised, uvicorn
from harness.hosts.local_reads import ASGI, FLASK, WSGI, Watch, figures, running, wait_for_hits

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has local reads")

SYNC = gunicorn(app=WSGI, workers=1)
PRELOADED = gunicorn("--preload", app=WSGI, workers=2)


def view(_host, _cache):
    return nullcontext()


def async_view(host, cache):
    return nullcontext(lambda key: host.request("GET", f"/async/{cache}/{key}").value())


def script(host, cache):
    return running(host, "local_script.py", cache)


@contextmanager
def task(host, cache):
    alone = ("--without-mingle", "--without-gossip", "--without-heartbeat")
    worker = ("-m", "celery", "-A", "local_tasks", "worker", "-P", "prefork", "-c", "1", *alone)
    with running(host, *worker), running(host, "local_tasks.py", cache) as get:
        yield get


READERS = {
    "preload": (PRELOADED, "django", view),
    "gthread": (gunicorn("-k", "gthread", "--threads", "4", app=WSGI, workers=1), "django", view),
    "gevent": (gunicorn("-k", "gevent", app=WSGI, workers=1), "django", view),
    "flask": (gunicorn(app=FLASK, workers=1), "cachelib", view),
    "node": (uvicorn(app=ASGI, workers=2), "client", async_view),
    "aget": (uvicorn(app=ASGI, workers=1), "django", async_view),
    "member": (supervised(SYNC, listens=True), "django", view),
    "celery": (SYNC, "django", task),
    "script": (SYNC, "client", script),
}


@pytest.mark.parametrize(
    "names",
    [
        "gevent-flask-node",
        "aget-member-celery",
        pytest.param("preload-gthread-script", marks=pytest.mark.soak),
    ],
)
def test_the_table_answers_with_fresh_values_also_after_its_member_was_replaced(tmp_path, names):
    readers = [READERS[name] for name in names.split("-")]
    with Hosts(tmp_path, [server for server, _, _ in readers]) as hosts, ExitStack() as stack:
        watches = []
        for at, (_, cache, reader) in enumerate(readers):
            get = stack.enter_context(reader(hosts[at], cache))
            watches.append(Watch(host=hosts[at], writer=hosts[at - 1], cache=cache, get=get))
        for watch in watches:
            watch.check_hits()
        for watch in watches:
            host = watch.host
            member = host.member()
            workers = host.workers()
            kill(member)
            host.member(other_than=member)
            host.wait_ready()

            watch.change()  # another host writes, and this one must read the new value
            wait_for_hits(host, watch.read)  # the new member's table answers now
            watch.change()  # so this read would be stale if the write had not reached that table
            assert host.workers() == workers


@pytest.mark.parametrize("refresh_after", ["", "60"])
def test_a_logout_on_one_host_holds_on_all_at_the_next_request(tmp_path, refresh_after):
    def expect(user, host, cookie):
        assert host.request("GET", "/user", None, cookie).value() == user

    with Hosts(tmp_path, PRELOADED, variables={"REFRESH_AFTER": refresh_after}) as hosts:
        for user, place in enumerate(hosts):
            key = hosts[user - 1].request("POST", f"/login/{user}").value()
            cookie = {"Cookie": f"sessionid={key}"}
            for host in hosts:
                wait_for_hits(host, partial(expect, user, host, cookie))
            assert place.request("POST", "/logout", None, cookie).status == 200
            for host in (*hosts.others(place), place):
                expect(None, host, cookie)


def test_a_host_with_the_switch_off_has_no_lease_and_its_writes_reach_other_tables(tmp_path):
    off, on = hosts = Hosts(tmp_path, SYNC, size=2)
    off.variables["LOCAL_READS"] = "0"
    with hosts:
        for cache in ("django", "cachelib"):
            Watch(off, on, cache).change()
        for cache in ("django", "cachelib"):  # meanwhile, those reads would have been reported
            Watch(on, off, cache).check_hits()
        assert figures(off) == (0, 0, 0)
