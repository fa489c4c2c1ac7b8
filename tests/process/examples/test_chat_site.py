"""`examples/chat_site` with real servers, WebSockets and a Celery worker."""

import json
import os
import shutil
import signal
import sys
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path

import httpx
import pytest
from websockets.exceptions import InvalidStatus
from websockets.sync.client import connect

from harness.hosts import Hosts, single, supervised, uvicorn
from harness.processes.program import Program
from harness.waiting import TIMEOUT_SECONDS

SITE = Path(__file__).parents[3] / "examples" / "chat_site"
APP = "chat.asgi:application"


@contextmanager
def site(directory, servers, **options):
    with Hosts(directory, servers, starts=False, **options) as hosts:
        for host in hosts:
            shutil.copytree(SITE, host.code, dirs_exist_ok=True)
        if len(hosts) > 1:
            hosts.start()
        else:  # a member without settings is never ready
            hosts[0].start()
            hosts[0].wait_for_output("Uvicorn running")
        yield hosts


@contextmanager
def program(host, *words):
    process = Program([sys.executable, *words], cwd=host.code, env=host.environment(), log=host.log)
    try:
        yield
    finally:
        process.shut_down()


def celery_worker(host):
    return program(host, "-m", "celery", "-A", "chat.tasks", "worker", "--concurrency", "1")


class Visitor:
    """Has a session from one host, and uses it on all."""

    def __init__(self, stack, host, name):
        self.stack = stack
        self.browser = stack.enter_context(httpx.Client(timeout=TIMEOUT_SECONDS, trust_env=False))
        assert "Your name" in self.page(host)
        assert self.post(host, "/", name=name).status_code == 302

    def page(self, host):
        return self.browser.get(f"http://{host.address}/").raise_for_status().text

    def post(self, host, path, **form):
        form["csrfmiddlewaretoken"] = self.browser.cookies["csrftoken"]
        return self.browser.post(f"http://{host.address}{path}", data=form)

    def join(self, host):
        cookie = {"Cookie": f"sessionid={self.browser.cookies['sessionid']}"}
        return self.stack.enter_context(open_socket(host, cookie))


def open_socket(host, headers):
    return connect(
        f"ws://{host.address}/room",
        origin=f"http://{host.address}",
        additional_headers=headers,
        open_timeout=TIMEOUT_SECONDS,
        max_queue=None,
    )


def say(socket, text):
    socket.send(json.dumps(text))


def read(socket, count):
    lines = (json.loads(socket.recv(TIMEOUT_SECONDS)) for _ in range(count))
    return [f"{line['name']}: {line['text']}" for line in lines]


def test_the_site_runs_without_settings_as_its_docstring_says(tmp_path):
    with (
        site(tmp_path, single(app=APP), size=1, has_settings=False) as (host,),
        celery_worker(host),
        ExitStack() as stack,
    ):
        ann = Visitor(stack, host, "<ann>")
        assert "Hello, &lt;ann&gt;" in ann.page(host)
        say(socket := ann.join(host), "/count one two")
        assert read(socket, 2) == ["<ann>: /count one two", "worker: 2 words"]
        with pytest.raises(InvalidStatus, match="403"):
            stack.enter_context(open_socket(host, {}))


def speak(speakers, numbers):
    for number in numbers:
        for socket in speakers.values():
            say(socket, str(number))


def read_all_in_one_order(sockets, **counts):
    first, *rest = (read(socket, sum(counts.values())) for socket in sockets)
    assert rest == [first] * len(rest)
    for name, count in counts.items():
        own = [line for line in first if line.startswith(name)]
        assert own == [f"{name}: {number}" for number in range(count)]
    return first


def test_the_chat_misses_no_message_while_the_leader_and_then_a_whole_host_are_killed(tmp_path):
    member = supervised(uvicorn(app=APP, workers=2))
    words = tuple(word.replace("shared:node", "chat.asgi:node") for word in member.command)
    servers = [single(app=APP), uvicorn(app=APP, workers=2), replace(member, command=words)]
    with site(tmp_path, servers) as hosts, celery_worker(hosts[1]), ExitStack() as stack:
        mortal, *others = hosts
        homes = dict(zip(("cy", "ann", "bob"), hosts, strict=True))
        visitors = {name: Visitor(stack, mortal, name) for name in homes}
        speakers = {name: visitors[name].join(host) for name, host in homes.items()}
        sockets = [*speakers.values(), *(visitors["ann"].join(host) for host in others * 3)]

        # Only the leader's process dies, so the sockets of all three hosts stay open. While Ann's
        # consumer waits for that member, the others say more than its capacity.
        hosts.lead(others[0])
        leader = others[0].member()
        speak(speakers, range(10))
        os.kill(leader, signal.SIGKILL)
        speak(speakers, range(10, 20))
        speak({name: speakers[name] for name in ("bob", "cy")}, range(20, 70))
        read_all_in_one_order(sockets, ann=20, bob=70, cy=70)
        others[0].member(other_than=leader)
        others[0].wait_ready()

        hosts.lead(mortal)
        sockets.remove(doomed := speakers.pop("cy"))
        speak(speakers, range(40))
        before = read(doomed, 20)
        hosts.lead(mortal)  # a busy machine may have deposed it
        speak(speakers, range(40, 70))
        mortal.crash()
        speak(speakers, range(70, 100))
        assert read_all_in_one_order(sockets, ann=100, bob=100)[:20] == before

        for host in others:
            assert "Hello, ann" in visitors["ann"].page(host)
        assert visitors["ann"].post(others[1], "/count", text="a b c").json() == {"words": 3}
        assert [read(socket, 1) for socket in sockets] == [["worker: 3 words"]] * len(sockets)
