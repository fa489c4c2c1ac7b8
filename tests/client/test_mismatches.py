"""A client tells settings that do not fit a member from a member that is down."""

import asyncio
from contextlib import asynccontextmanager
from functools import partial

import pytest
import trustme

from harness.servers.ports import free_ports
from rafthttp.client import mismatches
from rafthttp.client.mismatches import Finding, examine_address, warn_of_mismatch
from rafthttp.client.sender import Sender
from rafthttp.client.settings import ClientSettings
from rafthttp.http.incoming.handler import Handler
from rafthttp.http.security.access import bearer_token
from rafthttp.http.security.identity import Identity
from rafthttp.http.security.secret_files import new_secret, read_secrets
from rafthttp.http.security.tls_files import TLSFiles
from rafthttp.http.servers.listener import ServedConnections, listen


@pytest.fixture(scope="module")
def tls(tmp_path_factory):
    directory = tmp_path_factory.mktemp("tls")
    own = trustme.CA()
    foreign = trustme.CA()

    def make(name, trusted, issuer=None, host="127.0.0.1"):
        trusted.cert_pem.write_to_path(ca := directory / f"{name}.ca")
        if issuer is None:
            return name, TLSFiles(ca=ca)
        pem = directory / name
        issuer.issue_cert(host).private_key_and_cert_chain_pem.write_to_path(pem)
        return name, TLSFiles(ca=ca, cert=pem, key=pem)

    return dict(
        [
            ("plain", None),
            make("right", own, own),
            make("no certificate", own),
            make("foreign certificate", own, foreign),
            make("foreign authority", foreign, own),
            make("other name", own, own, "other.test"),
        ]
    )


@asynccontextmanager
async def member(files=None, secrets=None, authorize=None):
    handler = Handler(identity=Identity("n1", secrets or read_secrets(None)), authorize=authorize)
    connections = ServedConnections({"/raft"})
    serve = partial(connections.serve, handle=handler.handle)
    (acceptor,) = await listen("127.0.0.1", 0, serve, lambda: files and files.server)
    try:
        yield acceptor.listening.getsockname()[1]
    finally:
        acceptor.close()
        await acceptor.wait_closed()
        await connections.close()
        await handler.close()


@asynccontextmanager
async def proxy(answer=b"", context=None):
    class Answering(asyncio.Protocol):
        def connection_made(self, transport):
            self.transport = transport

        def data_received(self, _):
            self.transport.write(answer)
            self.transport.abort()

    loop = asyncio.get_running_loop()
    async with await loop.create_server(Answering, "127.0.0.1", 0, ssl=context) as server:
        yield server.sockets[0].getsockname()[1]


async def examine(port, files=None, headers=None):
    address = f"127.0.0.1:{port}"
    sender = Sender(ClientSettings([address], None, files, "/raft", headers, 60))
    try:
        return await examine_address(sender._access, address)
    finally:
        await sender.close()


@pytest.mark.parametrize(
    ("of_member", "of_client", "cause"),
    [
        ("right", "plain", "has no TLS settings"),
        ("right", "no certificate", "needs a TLS client certificate"),
        ("right", "foreign certificate", "refuses the TLS client certificate"),
        ("right", "foreign authority", "not trusted"),
        ("other name", "right", "not for 127.0.0.1"),
        ("plain", "right", "does not speak TLS"),
    ],
)
async def test_wrong_tls_settings_are_named(tls, of_member, of_client, cause):
    async with member(tls[of_member]) as port:
        finding = await examine(port, tls[of_client])
    assert cause in finding.mismatch
    assert "RAFTHTTP_TLS_CA" in finding.mismatch


@pytest.mark.parametrize("name", ["plain", "right"])
async def test_right_settings_find_the_process(tls, name):
    async with member(tls[name]) as port:
        finding = await examine(port, tls[name])
    assert finding.run_id
    assert not finding.mismatch


async def test_an_old_secret_is_named_with_the_restart():
    async with member(secrets=[new_secret()]) as port:
        finding = await examine(port)
    assert finding.refuses_key
    assert "secret has changed, update that file, or restart this program" in finding.mismatch
    assert "--client" not in finding.mismatch


async def test_missing_and_failing_headers_are_named():
    async def read_token():
        raise KeyError("TOKEN")

    async with member(authorize=bearer_token("a" * 32)) as port:
        assert "no valid bearer token" in (await examine(port)).mismatch
        assert "headers= failed" in (await examine(port, headers=read_token)).mismatch


@pytest.mark.parametrize("name", ["plain", "right"])
async def test_a_member_that_is_down_is_no_mismatch(tls, name):
    files = tls[name]
    assert await examine(*free_ports(1), files) == Finding()
    for context in {None, files and files.server}:
        async with proxy(context=context) as port:
            assert await examine(port, files) == Finding()


@pytest.mark.parametrize("status", [400, 403, 404, 429, 502, 503])
async def test_only_a_refusal_of_a_proxy_is_a_mismatch(status):
    async with proxy(b"HTTP/1.1 %d No\r\nContent-Length: 0\r\n\r\n" % status) as port:
        assert bool((await examine(port)).mismatch) == (status in (400, 403))


async def test_a_member_is_asked_until_it_is_up_and_a_cluster_gets_one_warning(monkeypatch, caplog):
    findings = [Finding()] * 4

    async def find(*_):
        await asyncio.sleep(0)
        return findings.pop() if findings else Finding(mismatch="no\nTLS")

    monkeypatch.setattr(mismatches, "examine_address", find)
    monkeypatch.setattr(mismatches, "_PAUSE_SECONDS", (0, 0))
    monkeypatch.setattr(mismatches, "_warned", {})
    cluster = ["a:1", "b:2"]
    await asyncio.gather(*(warn_of_mismatch(None, address, cluster) for address in cluster))
    (warning,) = caplog.messages
    assert warning.endswith(r"no\nTLS")
