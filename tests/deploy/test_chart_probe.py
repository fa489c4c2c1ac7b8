"""The program of the chart's probes with TLS, against ports that require a certificate."""

import asyncio
import runpy
import socket
import sys
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from functools import partial

import pytest
import trustme

from harness.pages import ROOT
from harness.processes.program import Program
from harness.servers.ports import free_ports
from harness.waiting import wait_until
from rafthttp.http.messages import text_response
from rafthttp.http.security.tls_files import TLSFiles
from rafthttp.http.servers.listener import ServedConnections, listen

find_failure = runpy.run_path(ROOT / "deploy/helm/files/member/probe.py")["find_failure"]
APP = "harness.kubernetes.application.app"
KINDS = ("startup", "liveness", "readiness")
PAST = {
    "not_before": datetime(2020, 1, 1, tzinfo=UTC),
    "not_after": datetime(2021, 1, 1, tzinfo=UTC),
}


class Pod:
    """The files and variables that the chart gives to a member."""

    def __init__(self, directory, monkeypatch):
        self.authority = trustme.CA()
        self.cert = directory / "tls.crt"
        self.key = directory / "tls.key"
        self.ca = directory / "ca.crt"
        self.ready_mark = directory / "ready"
        self.statuses = {"/raft/healthz": 200, "/raft/readyz": 200}
        self.authority.cert_pem.write_to_path(self.ca)
        self.store(self.authority)
        monkeypatch.setenv("RAFTHTTP_TLS_CERT", str(self.cert))
        monkeypatch.setenv("RAFTHTTP_TLS_KEY", str(self.key))
        monkeypatch.setenv("RAFTHTTP_TLS_CA", str(self.ca))

    def store(self, authority, **dates):
        certificate = authority.issue_cert("127.0.0.1", **dates)
        certificate.cert_chain_pems[0].write_to_path(self.cert)
        certificate.private_key_pem.write_to_path(self.key)

    @asynccontextmanager
    async def serving(self):
        """Yield a function that probes a port with the present files."""

        async def handle(request):
            return text_response(self.statuses[request.path], "the reason")

        context = TLSFiles(cert=self.cert, key=self.key, ca=self.ca).server
        connections = ServedConnections(self.statuses)
        serve = partial(connections.serve, handle=handle)
        (acceptor,) = await listen("127.0.0.1", 0, serve, lambda: context)
        port = acceptor.listening.getsockname()[1]
        try:
            yield lambda kind: asyncio.to_thread(find_failure, kind, port, self.ready_mark)
        finally:
            acceptor.close()
            await acceptor.wait_closed()
            await connections.close()


@pytest.fixture
def pod(tmp_path, monkeypatch):
    return Pod(tmp_path, monkeypatch)


async def test_each_probe_follows_the_answer_at_its_path(pod):
    async with pod.serving() as probe:
        assert [await probe(kind) for kind in KINDS] == [None, None, None]
        pod.statuses["/raft/readyz"] = 503
        assert [bool(await probe(kind)) for kind in KINDS] == [False, False, True]
        pod.statuses["/raft/healthz"] = 503
        assert (await probe("liveness")).startswith("503 the reason")


@pytest.mark.parametrize("was_ready", [True, False])
@pytest.mark.parametrize(
    "spoil",
    [
        lambda pod: pod.store(pod.authority, **PAST),
        lambda pod: pod.store(trustme.CA()),
        lambda pod: pod.key.write_text("no key"),
    ],
    ids=["expired", "other-authority", "damaged"],
)
async def test_a_certificate_that_cannot_work_changes_no_verdict(pod, spoil, was_ready):
    async with pod.serving() as probe:
        await probe("readiness")
        pod.statuses["/raft/readyz"] = 200 if was_ready else 503
        await probe("readiness")
        spoil(pod)
        assert await probe("liveness") is None
        assert (await probe("readiness") is None) == was_ready


async def test_a_member_that_restarts_with_an_expired_certificate_runs_but_is_not_ready(pod):
    async with pod.serving() as probe:
        assert await probe("readiness") is None
        pod.store(pod.authority, **PAST)
        assert await probe("startup") is None
        assert "refuses the certificate" in await probe("readiness")


@pytest.mark.parametrize("kind", KINDS)
def test_a_member_that_hangs_fails_every_probe(pod, monkeypatch, kind):
    monkeypatch.setitem(find_failure.__globals__, "_TIMEOUT_SECONDS", 0.01)
    pod.ready_mark.touch()
    with socket.create_server(("127.0.0.1", 0)) as silent:
        assert "does not answer" in find_failure(kind, silent.getsockname()[1], pod.ready_mark)


@pytest.mark.wide
@pytest.mark.parametrize(
    ("command", "web_server"),
    [
        (["serve"], []),
        (["member"], []),
        (
            ["member", f"{APP}:node"],
            ["--", sys.executable, "-m", "uvicorn", f"{APP}:app", "--port", "0"],
        ),
    ],
    ids=["key-value", "member", "application"],
)
def test_the_probes_work_with_each_program_of_the_chart(pod, tmp_path, command, web_server):
    (port,) = free_ports(1)
    flags = ["--id", "r-0", "--listen", f"127.0.0.1:{port}", "--data-dir", tmp_path / "data"]
    flags += ["--advertise", f"127.0.0.1:{port}", "--members", f"127.0.0.1:{port}"]
    probe = partial(find_failure, port=port, ready_mark=pod.ready_mark)
    with Program(
        [sys.executable, "-m", "rafthttp", *command, *flags, *web_server], cwd=ROOT
    ) as member:
        wait_until(lambda: probe("readiness") is None, "the member to get ready")
        pod.store(trustme.CA())
        assert probe("liveness") is None
        assert probe("readiness") is None
        assert probe("startup") is None
        assert "refuses the certificate" in probe("readiness")
        member.shut_down()
