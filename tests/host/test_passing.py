"""A worker passes a connection, or knows that the member has done nothing with it."""

import socket
import tempfile
import time
from pathlib import Path

import pytest

from harness.servers.echoing_member import echoing_member, host_at
from harness.servers.error_ids import details
from rafthttp.host import passing
from rafthttp.host.passing import CONFIRMED, PassedRequest, Passer, head_of
from rafthttp.host.protocol.messages import PASSED
from rafthttp.raft.errors import ConfigError
from rafthttp.support.frames import framed

REQUEST = PassedRequest(head_of("GET", "/raft", "1.1", [("Host", "a")]), "https")


@pytest.fixture
def lonely(monkeypatch):
    """A host without a member."""
    monkeypatch.setattr(passing, "WAIT_SECONDS", 0.05)
    with tempfile.TemporaryDirectory() as directory:
        yield host_at(Path(directory))


def refusal_text(host):
    refusal = Passer(host, 60, 0).ask(REQUEST)
    assert (refusal.status, dict(refusal.headers)["Raft-Outcome"]) == (503, "definite")
    return refusal.body.decode()


def test_the_member_answers_with_the_scheme_that_the_worker_saw():
    with echoing_member() as host:
        response = Passer(host, 60, 0).ask(REQUEST)
    assert (response.body, response.headers) == (b"GET /raft\n", (("scheme", "https"),))


def test_without_a_member_the_answer_is_definite_and_the_log_has_the_reason(lonely, caplog):
    assert "is starting or has ended" in refusal_text(lonely)
    lonely.failure = "no module\nnamed shop"
    text = refusal_text(lonely)
    assert "shop" not in text
    assert details(text, caplog.text).endswith("does not run: no module named shop")

    def malformed():
        raise ConfigError("RAFTHTTP_MEMBERS is malformed")

    lonely.place = malformed
    assert "RAFTHTTP_MEMBERS is malformed" in details(refusal_text(lonely), caplog.text)


def test_a_member_that_does_not_confirm_never_gets_the_request(lonely):
    with socket.socket(socket.AF_UNIX) as listening:
        listening.bind(str(lonely.place().socket))
        listening.listen()
        assert "is busy or stopped" in refusal_text(lonely)
        with listening.accept()[0] as late:
            assert (late.recv(100), late.recv(100)) == (PASSED, b"")


@pytest.mark.parametrize("sent_bytes", [0, 3, 20, -1])
def test_the_member_drops_a_connection_whose_worker_gives_up(sent_bytes):
    client, passed = socket.socketpair()
    with echoing_member() as host, client:
        with host.place().connect(60) as member, passed:
            socket.send_fds(member, [PASSED], [passed.fileno()])
            assert member.recv(1) == CONFIRMED
            member.sendall(framed(REQUEST)[:sent_bytes])
        client.settimeout(60)
        assert client.recv(1) == b""


@pytest.mark.parametrize(
    ("method", "target", "waits"),
    [
        ("GET", "/raft", False),  # a dial begins with this
        ("GET", "/raft?stream=call", False),
        ("PUT", "/raft?op=/readyz", False),
        ("GET", "/raft/healthz", True),
        ("HEAD", "/raft/readyz?from=balancer", True),
    ],
)
def test_only_a_probe_waits_for_the_successor_of_a_killed_member(lonely, method, target, waits):
    with socket.socket(socket.AF_UNIX) as killed:
        killed.bind(str(lonely.place().socket))
    request = PassedRequest(head_of(method, target, "1.1", [("Host", "a")]))
    with echoing_member() as host:
        places = iter([lonely.place(), host.place()])
        lonely.place = lambda: next(places)
        client, passed = socket.socketpair()
        with client, passed:
            refusal = Passer(lonely, 60, 0).pass_on(passed, request, time.monotonic() + 60)
            assert (refusal is None) == waits


def test_a_request_waits_for_a_member_that_is_starting(lonely):
    with echoing_member() as host:
        places = iter([lonely.place()] * 3 + [host.place()])
        lonely.place = lambda: next(places)
        client, passed = socket.socketpair()
        with client, passed:
            assert Passer(lonely, 60, 0).pass_on(passed, REQUEST, time.monotonic() + 60) is None
            assert client.recv(12) == b"HTTP/1.1 200"


@pytest.mark.parametrize("is_long_ago", [False, True])
def test_a_wait_in_vain_shortens_later_waits_only_for_a_while(lonely, monkeypatch, is_long_ago):
    passer = Passer(lonely, 60, 0)
    assert passer.ask(REQUEST).status == 503
    monkeypatch.setattr(passing, "WAIT_SECONDS", 60)
    monkeypatch.setattr(passing, "_WAIT_AGAIN_SECONDS", 0)
    monkeypatch.setattr(passing, "_IN_VAIN_SECONDS", 0 if is_long_ago else 600)
    with echoing_member() as host:
        places = iter([lonely.place(), host.place()])
        lonely.place = lambda: next(places)
        assert passer.ask(REQUEST).status == (200 if is_long_ago else 503)


def test_a_line_break_in_a_value_begins_no_field():
    head = head_of("GET", "/raft", "1.1", [("A", "b\r\n c\nD: é")])
    assert head == b"GET /raft HTTP/1.1\r\nA: b   c D: \xe9\r\n\r\n"
