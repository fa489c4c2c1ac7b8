"""An application with a cache, a lock, a task and a job, and the ways in which users test it.

Each way checks that the node works and is empty, and then fills it. It calls `midway` while the
node runs, which may fail the test.
"""

import asyncio
import os
import threading

import flask
import httpx
from fastapi import FastAPI
from fastapi.testclient import TestClient

from rafthttp import Client, Lock, Node, StateMachine, command, query

HAS_DJANGO = "WITH_DJANGO" in os.environ
FRESH = {"seats": 1, "count": 1, "is_new_key": True, "is_lock_free": True}


class MidwayError(Exception):
    pass


class Seats(StateMachine):
    taken: list[str]

    @command
    def book(self, seat: str) -> int:
        self.taken.append(seat)
        return len(self.taken)

    @query
    def count(self) -> int:
        return len(self.taken)


node = Node(Seats)
client = Client(node)
task_has_run = threading.Event()
job_has_run = threading.Event()
left_open = []


@node.task
async def greet() -> None:
    task_has_run.set()


@node.task
async def remind() -> None:
    raise AssertionError("its time never comes")


@node.job(once=True)
async def prepare(lock: Lock) -> None:
    job_has_run.set()


def expect_work():
    task_has_run.clear()
    job_has_run.clear()


def wait_for_work():
    assert (task_has_run.wait(30), job_has_run.wait(30)) == (True, True)


async def use():
    seen = {
        "seats": await node.call(Seats.book, "A1"),
        "count": await node.cache.incr("visits"),
        "is_new_key": not await node.cancel_task(remind, key="A1"),
        "is_lock_free": await node.lock_holder("stage") is None,
    }
    await node.enqueue(remind, key="A1", delay=3600)
    await node.enqueue(greet)
    await asyncio.to_thread(wait_for_work)
    is_held = asyncio.Event()
    left_open.append(asyncio.create_task(hold_the_stage(is_held)))
    await is_held.wait()
    return seen


async def look():
    return [await node.call(Seats.count), await node.cache.incr("visits", 0)]


async def hold_the_stage(is_held):
    async with node.lock("stage", timeout=0):
        is_held.set()
        await asyncio.Event().wait()


def use_blocking():
    seen = {
        "seats": client.call(Seats.book, "A1"),
        "count": client.cache.incr("visits"),
        "is_new_key": not client.cancel_task(remind, key="A1"),
        "is_lock_free": client.lock_holder("stage") is None,
    }
    client.enqueue(remind, key="A1", delay=3600)
    with client.lock("stage", timeout=0):
        client.enqueue(greet)
    if not HAS_DJANGO:  # no job or task runs on the member's thread in Django's tests
        wait_for_work()
    return seen


api = node.mount(FastAPI())
api.post("/")(use)
api.get("/")(look)
shared_client = TestClient(api)

site = flask.Flask(__name__)
site.post("/")(use_blocking)
site.wsgi_app = node.wsgi(site.wsgi_app)

if HAS_DJANGO:
    import django.test
    from django.conf import settings
    from django.http import JsonResponse
    from django.urls import path

    settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"], SECRET_KEY="x")
    django.setup()
    urlpatterns = [path("", lambda _: JsonResponse(use_blocking()))]


def starlette_with(midway):
    with TestClient(api) as browser:
        assert browser.post("/").json() == FRESH
        midway()


def starlette_bare(midway):
    assert shared_client.post("/").json() == FRESH
    midway()
    assert shared_client.get("/").json() == [1, 1]  # on another event loop


def starlette_left_open(midway):
    browser = TestClient(api).__enter__()
    left_open.append(browser)
    assert browser.post("/").json() == FRESH
    midway()


def with_node(midway):
    with node:
        assert use_blocking() == FRESH
        midway()


def with_node_left_open(midway):
    node.__enter__()
    assert use_blocking() == FRESH
    midway()


def blocking_client(midway):
    assert use_blocking() == FRESH
    midway()


def flask_client(midway):
    assert site.test_client().post("/").json == FRESH
    midway()


def django_client(midway):
    assert django.test.Client().post("/").json() == FRESH
    midway()


async def transport(midway):
    async with httpx.AsyncClient(
        transport=httpx.ASGITransport(api), base_url="http://a"
    ) as browser:
        assert (await browser.post("/")).json() == FRESH
        assert node.state.taken == ["A1"]
        midway()


async def async_with_node(midway):
    async with node:
        assert await use() == FRESH
        midway()


async def left_running(midway):
    await node.start()
    assert await use() == FRESH
    midway()


def loop_closed_early(midway):
    loop = asyncio.new_event_loop()
    try:
        loop.run_until_complete(transport(midway))
    finally:
        loop.close()


def go_on():
    pass


def fail():
    raise MidwayError
