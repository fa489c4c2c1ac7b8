"""The messages of an ASGI lifespan, when the node or the application fails."""

from contextlib import asynccontextmanager

import pytest
from starlette.applications import Starlette

from rafthttp import Node, PausedError, StateMachine


class Empty(StateMachine):
    pass


async def refuses(scope, receive, send):
    raise ValueError("only http")


async def ignores(scope, receive, send):
    pass


async def answers_http(scope, receive, send):
    await send({"type": "http.response.start", "status": 200})


async def raises_at_start(scope, receive, send):
    await receive()
    raise OSError("no database")


async def reports_at_start(scope, receive, send):
    await receive()
    await send({"type": "lifespan.startup.failed", "message": "no database"})
    raise OSError("no database")


async def raises_at_end(scope, receive, send):
    await receive()
    await send({"type": "lifespan.startup.complete"})
    await receive()
    raise OSError("no database")


async def returns_early(scope, receive, send):
    await receive()
    await send({"type": "lifespan.startup.complete"})


WHOLE = [("startup.complete", True), ("shutdown.complete", False)]


async def lifespan_of(node, app):
    """Return each message with whether the node ran then, and the error."""
    events, sent = ["lifespan.startup", "lifespan.shutdown"], []

    async def receive():
        return {"type": events.pop(0)}

    async def send(message):
        sent.append((message["type"].removeprefix("lifespan."), node.handler is not None))

    try:
        await node.mount(app)({"type": "lifespan"}, receive, send)
    except Exception as error:  # noqa: BLE001
        return sent, str(error)
    return sent, None


@pytest.mark.parametrize(
    ("app", "messages", "error"),
    [
        (refuses, WHOLE, None),
        (ignores, WHOLE, None),
        (answers_http, WHOLE, None),
        (returns_early, WHOLE, None),
        (raises_at_start, WHOLE, None),
        (reports_at_start, [("startup.failed", False)], "no database"),
        (raises_at_end, [("startup.complete", True), ("shutdown.failed", False)], "no database"),
    ],
)
async def test_the_node_runs_between_the_two_messages(app, messages, error):
    node = Node(Empty)
    assert await lifespan_of(node, app) == (messages, error)
    assert node.handler is None


@pytest.mark.parametrize("is_at_start", [True, False])
async def test_the_log_says_once_what_to_do_if_a_pause_fails_the_startup(is_at_start, caplog):
    @asynccontextmanager
    async def lifespan(_app):
        if not is_at_start:
            yield
        raise PausedError("paused")

    _, error = await lifespan_of(Node(Empty), Starlette(lifespan=lifespan))
    assert error == "paused"
    assert caplog.text.count("Catch PausedError there") == (1 if is_at_start else 0)


async def test_a_node_that_cannot_start_fails_the_startup(tmp_path):
    (tmp_path / "file").touch()
    sent, error = await lifespan_of(Node(Empty, data_dir=tmp_path / "file"), refuses)
    assert sent == [("startup.failed", False)]
    assert "is not a directory" in error
