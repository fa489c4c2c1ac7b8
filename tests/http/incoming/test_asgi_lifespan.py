"""The web server learns why a start failed."""

import pytest

from rafthttp.http.incoming.asgi import serve_lifespan


async def test_a_failed_start_is_reported_and_nothing_is_stopped():
    async def start():
        raise OSError("the port is in use")

    async def stop():
        events.append("stopped")

    async def receive():
        return {"type": "lifespan.startup"}

    async def send(message):
        events.append(message)

    events = []
    with pytest.raises(OSError, match="the port is in use"):
        await serve_lifespan(start, stop, receive, send)
    assert events == [{"type": "lifespan.startup.failed", "message": "the port is in use"}]
