"""A node that gets no lifespan events starts at its first request."""

import asyncio
import contextvars
import warnings

import httpx
import pytest
from fastapi import FastAPI

from harness.servers.error_ids import details
from harness.servers.in_process import address_of, loopback_listener, served
from harness.waiting import until
from rafthttp import Node, ShutdownError, StateMachine, command
from rafthttp.admin import admin_app
from rafthttp.node.web import first_request


class Count(StateMachine):
    n: int

    @command
    def up(self) -> int:
        self.n += 1
        return self.n


def application(node, path=None):
    app = node.mount(FastAPI(), path)

    @app.post("/up")
    async def up():
        return await node.call(Count.up)

    return app


def client_of(app):
    return httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://127.0.0.1")


@pytest.mark.slow
async def test_a_mounted_sub_application_starts_its_node_and_its_jobs_once():
    node, outer, listener = Node(Count, path="/api/raft"), FastAPI(), loopback_listener()
    user, seen = contextvars.ContextVar("user", default=None), []

    @outer.middleware("http")
    async def login(request, call_next):
        user.set("ann")
        return await call_next(request)

    @node.job(once=True)
    async def job(lock):
        seen.append(user.get())

    outer.mount("/api", application(node, "/raft"))
    async with served(outer, listener), httpx.AsyncClient() as client:
        url = f"http://{address_of(listener)}/api"
        answers = await asyncio.gather(*(client.post(f"{url}/up") for _ in range(5)))
        assert sorted(answer.json() for answer in answers) == [1, 2, 3, 4, 5]
        assert (await client.get(f"{url}/raft/healthz")).text == "ok\n"
        await until(lambda: seen, "the job has run")
        await node.stop()
    assert seen == [None], "the job knows nothing of the first request"


async def test_a_request_that_is_cancelled_does_not_cancel_the_start():
    node = Node(Count)
    async with client_of(application(node)) as client:
        request = asyncio.create_task(client.post("/up"))
        await until(lambda: node._first_request._task, "the start has begun")
        request.cancel()
        await until(lambda: node.handler, "the node runs")
    await node.stop()


async def test_the_program_may_still_start_the_node_and_a_stop_is_final(caplog):
    node = Node(Count)
    async with client_of(application(node)) as client:
        assert (await client.post("/up")).json() == 1
        async with node:
            assert await node.call(Count.up) == 2
            with pytest.raises(RuntimeError, match="is running"):
                await node.start()
        answer = await client.post("/up")
    assert answer.status_code == 503
    assert "it was stopped" in details(answer.text, caplog.text)


@pytest.mark.slow
async def test_a_failed_start_is_logged_once_hidden_in_answers_and_tried_again(
    tmp_path, caplog, monkeypatch
):
    monkeypatch.setattr(first_request, "RETRY_SECONDS", 0)
    (tmp_path / "data").touch()
    node = Node(Count, data_dir=tmp_path / "data")
    async with client_of(application(node)) as client:
        for path in ("/up", "/raft", "/raft/healthz"):
            answer = await client.request("GET" if "healthz" in path else "POST", path)
            assert answer.status_code == 503
            assert "could not start" in details(answer.text, caplog.text)
            assert "is not a directory" in details(answer.text, caplog.text)
            assert "directory" not in answer.text
        assert (await client.get("/openapi.json")).status_code == 200
        (record,) = [one for one in caplog.records if one.levelname == "ERROR"]
        assert "is not a directory" in record.getMessage()
        (tmp_path / "data").unlink()
        assert (await client.post("/up")).json() == 1
    await node.stop()


async def test_the_endpoint_alone_starts_the_node_and_the_dashboard_does_not():
    node = Node(Count)
    async with client_of(admin_app(node, allow=())) as client:
        assert (await client.get("/healthz")).status_code == 503
    with pytest.raises(ShutdownError, match="never started"):
        await node.call(Count.up)
    async with client_of(node.asgi) as client:
        assert (await client.get("/raft/healthz")).text == "ok\n"
    await node.stop()


@pytest.mark.slow
@pytest.mark.parametrize("is_kept", [False, True])
def test_a_test_client_without_with_has_an_event_loop_for_each_request(is_kept, tmp_path, caplog):
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # newer ones would rather have another HTTP client
        from fastapi.testclient import TestClient
    client = TestClient(application(Node(Count, data_dir=tmp_path if is_kept else None)))
    assert [client.post("/up").json() for _ in range(3)] == ([1, 2, 3] if is_kept else [1, 1, 1])
    assert caplog.text.count("with TestClient(app)") == (not is_kept)
    with client:
        assert client.post("/up").json() == (4 if is_kept else 1)
    assert client.post("/up").json() == (5 if is_kept else 1), "also after a lifespan"


@pytest.mark.parametrize("role", ["", "member", "worker"])
async def test_an_event_of_runworker_starts_no_member(role, tmp_path, monkeypatch):
    monkeypatch.setenv("RAFTHTTP_ROLE", role)
    monkeypatch.setattr(first_request, "is_test_process", lambda: False)
    node = Node(Count, data_dir=tmp_path / "data")
    channels = []

    async def consume(scope, receive, send):
        channels.append(scope["channel"])

    await node.mount(consume)({"type": "channel", "channel": "mails"}, None, None)
    assert channels == ["mails"]
    assert not (tmp_path / "data").exists()
    with pytest.raises(ShutdownError, match="never started"):
        await node.call(Count.up)
