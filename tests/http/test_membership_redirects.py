"""With TLS, each kind of client gets a redirect that it follows with TLS."""

import asyncio
from contextlib import asynccontextmanager

import httpx
import pytest

from harness.releases.library import PREVIOUS, build
from harness.servers.table import TlsFiles
from harness.waiting import TIMEOUT_SECONDS
from rafthttp.http import Handler, Layer, Listener, dial_tls
from rafthttp.raft.errors import DifferentLeaderError
from rafthttp.raft.types import Leader

GO = {"User-Agent": "Go-http-client/1.1"}

JOINER = """
import asyncio, ssl, sys
from rafthttp.http import Handler, Layer, dial_tls

async def main(follower, ca, cert, key):
    context = ssl.create_default_context(cafile=ca)
    context.load_cert_chain(cert, key)
    layer = Layer("/raft", "127.0.0.1:9", Handler(), dial_tls(context), scheme="https")
    await layer.join("n9", follower, 60)
    await layer.leave("n9", follower, 60)

asyncio.run(main(*sys.argv[1:]))
"""


@pytest.fixture(scope="module")
def tls(tmp_path_factory):
    return TlsFiles.create(tmp_path_factory.mktemp("tls"))


@asynccontextmanager
async def member(tls, answer):
    """Yield the address of a member that accepts only TLS."""
    handler = Handler()

    async def serve():
        async for change in handler.requests():
            answer(change)

    serving = asyncio.create_task(serve())
    try:
        async with Listener(handler, "127.0.0.1", 0, ssl=tls.server_context()) as listener:
            yield f"127.0.0.1:{listener.port}"
    finally:
        await handler.close()
        await serving


@asynccontextmanager
async def cluster(tls):
    """Yield the address of a follower, and the kinds of the changes that its leader has made."""
    made = []

    def make(change):
        made.append(change.kind)
        change.respond()

    def redirect(change):
        change.fail(DifferentLeaderError("a follower", leader=Leader("n1", leader)))

    async with member(tls, make) as leader, member(tls, redirect) as follower:
        yield follower, made


@pytest.mark.parametrize(
    ("headers", "prefix"),
    [
        (GO, "//"),
        (GO | {"Authorization": "Bearer token"}, "//"),
        ({"User-Agent": "Go-http-client/2.0"}, "https://"),
        ({"User-Agent": "curl/8.5.0"}, "https://"),
        ({"User-Agent": "raft-http"}, "https://"),
    ],
)
async def test_a_redirect_lets_each_client_keep_its_scheme(tls, headers, prefix):
    """Go's raft-http has the scheme `http` inside its own TLS, and other programs in Go `https`."""
    client = httpx.AsyncClient(verify=tls.client_context(), headers=headers, trust_env=False)
    for name in ("Accept", "Connection"):  # httpx sends these, and Go does not
        del client.headers[name]
    async with cluster(tls) as (follower, _), client:
        joined = await client.post(f"https://{follower}/raft?id=n9&address=127.0.0.1:9")
        left = await client.delete(f"https://{follower}/raft?id=n9")
    for response in (joined, left):
        assert response.headers["Location"].startswith(f"{prefix}127.0.0.1:")
        assert response.next_request.url.scheme == "https"


async def test_a_layer_needs_only_its_dial_function_for_tls_as_in_go(tls):
    layer = Layer("/raft", "127.0.0.1:9", Handler(), dial_tls(tls.client_context()))
    async with cluster(tls) as (follower, made):
        await layer.join("n9", follower, TIMEOUT_SECONDS)
        await layer.leave("n9", follower, TIMEOUT_SECONDS)
    assert made == ["join", "leave"]


@pytest.mark.wide
async def test_the_previous_release_joins_and_leaves_through_a_follower(tls, tmp_path):
    release = build(PREVIOUS)
    (tmp_path / "joiner.py").write_text(JOINER)
    environment = release.environment(tmp_path, tmp_path)
    files = [tls[name] for name in ("ca", "cert", "key")]
    async with cluster(tls) as (follower, made):
        await asyncio.to_thread(release.run, environment, "joiner", follower, *files)
    assert made == ["join", "leave"]
