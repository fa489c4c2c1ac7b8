"""`rafthttp snapshot --erase --all` reaches every member, and never calls an unsure one done."""

import json
import signal
from http import HTTPStatus

import msgspec
import pytest

from rafthttp import cli
from rafthttp.http import Administrator, write_secret
from rafthttp.http.administrator import Erasure
from rafthttp.http.headers import Headers
from rafthttp.http.messages import NOTHING_DONE
from rafthttp.http.outgoing.connection import ClientResponse
from rafthttp.http.outgoing.requests import no_response
from rafthttp.http.security.secret_files import new_secret
from rafthttp.raft.errors import PeerUnreachableError

ACCEPTED = ClientResponse(HTTPStatus.ACCEPTED, Headers(()), b"")


class Cluster:
    """Answers in place of the network.

    Attributes:
        members: the configuration, as addresses by id.
        servers: the id of the server that answers at each address.
        events: what comes before a member's erasure: responses, errors, or functions to call.
        erased: the ids of those that have erased, in order.
    """

    def __init__(self):
        self.members = {f"n{number}": f"127.0.0.1:{number}" for number in (1, 2, 3)}
        self.servers = {address: name for name, address in self.members.items()}
        self.cluster_ids = {}
        self.in_go = set()
        self.events = {}
        self.erased = []
        self.schemes = set()

    def answer(self, address, op):
        name = self.servers.get(address)
        if name is None:
            raise no_response("connection refused", None)
        if name in self.in_go:
            return ClientResponse(405, Headers(()), b"")
        if op == "overview":
            return ClientResponse(200, Headers(()), msgspec.json.encode(self.overview(name)))
        if self.events.get(name):
            event = self.events[name].pop(0)
            if isinstance(event, BaseException):
                raise event
            if isinstance(event, ClientResponse):
                return event
            event()
        self.erased.append(name)
        others = {other: at for other, at in self.members.items() if other != name}
        erasure = Erasure(name, 7, 100, others, [], 0, [], 0, False, True)
        return ClientResponse(200, Headers(()), msgspec.json.encode(erasure))

    def overview(self, asked):
        servers = [
            {"id": name, "address": address, "healthy": True, "last_contact": 0}
            | {"report": None if name in self.in_go else {}}
            for name, address in self.members.items()
        ]
        cluster_id = self.cluster_ids.get(asked, "ours")
        facts = {"asked": asked, "cluster_id": cluster_id, "leader": "n2", "headline": ""}
        return facts | {"servers": servers}


@pytest.fixture
def cluster(monkeypatch):
    made = Cluster()

    async def call(administrator, address, op, _body, _timeout):
        made.schemes.add((administrator._scheme, administrator._client.path))
        return made.answer(address, op)

    monkeypatch.setattr(Administrator, "_call", call)
    return made


@pytest.fixture
def run(tmp_path, capsys):
    write_secret(tmp_path / "secret", new_secret())

    def run(*arguments, code, url="127.0.0.1:1"):
        """Return the output, with single spaces."""
        at = "--url", url, "--secret-file", str(tmp_path / "secret")
        exit_code = cli.run(["snapshot", *arguments, *at])
        output = "".join(capsys.readouterr())
        assert exit_code == code, output
        return [" ".join(line.split()) for line in output.splitlines()]

    return run


def test_the_leader_erases_first_and_a_table_ends_the_output(cluster, run):
    assert run("--erase", "--all", code=0)[-6:] == [
        "Members that are done: 3 of 3",
        "",
        "member address erasure remark",
        "n1 127.0.0.1:1 done -",
        "n2 127.0.0.1:2 done -",
        "n3 127.0.0.1:3 done -",
    ]
    assert cluster.erased == ["n2", "n1", "n3"]


def test_all_members_are_asked_with_the_tls_and_the_path_of_the_url(cluster, run):
    run("--erase", "--all", url="rafthttp://127.0.0.1:1/?tls=true&path=/own", code=0)
    assert cluster.schemes == {("https", "/own")}


def test_a_member_that_is_down_stops_no_other(cluster, run):
    del cluster.servers["127.0.0.1:1"]
    (line,) = run("--erase", "--all", "--json", url="127.0.0.1:1,127.0.0.1:3", code=1)
    result = json.loads(line)
    assert not result["is_complete"]
    first, *others = result["members"]
    assert first == {
        "member": "n1",
        "address": "127.0.0.1:1",
        "erasure": None,
        "error": "connection refused",
    }
    assert [(each["erasure"]["member"], each["error"]) for each in others] == [
        ("n2", None),
        ("n3", None),
    ]


def test_a_member_in_go_is_not_done(cluster, run):
    cluster.in_go.add("n3")
    row = run("--erase", "--all", code=1)[-1]
    assert row.startswith("n3 127.0.0.1:3 not done")
    assert "in Go, which cannot erase" in row


def test_a_member_that_joins_during_the_last_erasure_erases_too(cluster, run):
    cluster.servers["127.0.0.1:4"] = "n4"
    cluster.events["n3"] = [lambda: cluster.members.update(n4="127.0.0.1:4")]
    assert run("--erase", "--all", code=0)[-1] == "n4 127.0.0.1:4 done -"


def test_the_directory_of_a_member_that_is_removed_meanwhile_must_be_destroyed(cluster, run):
    cluster.events["n2"] = [lambda: cluster.servers.pop(cluster.members.pop("n3"))]
    assert run("--erase", "--all", code=1)[-1].endswith("destroy its data directory")


def test_members_behind_forwarded_ports_are_found_through_the_url(cluster, run):
    cluster.servers = {"127.0.0.1:11": "n1", "127.0.0.1:12": "n2", "127.0.0.1:13": "n3"}
    run("--erase", "--all", url=",".join(cluster.servers), code=0)
    assert cluster.erased == ["n2", "n1", "n3"]


@pytest.mark.parametrize(("name", "cluster_id"), [("n9", "ours"), ("n3", "theirs")])
def test_another_server_at_the_address_of_a_member_erases_nothing(cluster, run, name, cluster_id):
    cluster.servers["127.0.0.1:3"] = name
    cluster.cluster_ids[name] = cluster_id
    assert "not done 127.0.0.1:3 leads to" in run("--erase", "--all", code=1)[-1]
    assert cluster.erased == ["n2", "n1"]


@pytest.mark.parametrize("name", ["n1", "n3"])
def test_a_member_that_knows_no_cluster_id_yet_counts_as_ours(cluster, run, name):
    cluster.cluster_ids[name] = None
    run("--erase", "--all", code=0)
    assert cluster.erased == ["n2", "n1", "n3"]


def test_a_server_that_knows_no_members_is_asked_itself(cluster, run):
    cluster.members = {}
    cluster.events["n1"] = [ClientResponse(503, Headers(()), b"n1 has erased nothing")]
    assert run("--erase", "--all", code=1)[-1].endswith("n1 has erased nothing")


@pytest.mark.parametrize(
    "event", [KeyboardInterrupt(), lambda: signal.raise_signal(signal.SIGTERM)]
)
def test_ctrl_c_or_term_still_gives_the_table(cluster, run, event):
    cluster.events["n1"] = [event]
    interrupted, done, not_asked = run("--erase", "--all", code=130)[-3:]
    assert "not done the command was interrupted. The erasure may be partial" in interrupted
    assert done == "n2 127.0.0.1:2 done -"
    assert "not done it was not asked" in not_asked


@pytest.mark.parametrize(
    ("events", "code"),
    [
        ([PeerUnreachableError("the connection was closed")], 4),
        ([ACCEPTED, no_response("connection refused", None)], 4),
        ([ACCEPTED, ClientResponse(503, Headers(NOTHING_DONE), b"it is shutting down")], 1),
        ([KeyboardInterrupt()], 130),
    ],
)
def test_an_interrupted_erasure_says_that_it_may_be_partial(cluster, run, events, code):
    cluster.events["n1"] = list(events)
    (line,) = run("--erase", code=code)
    assert "may be partial" in line
    assert "run it again" in line


@pytest.mark.usefixtures("cluster")
def test_an_erasure_that_was_never_sent_is_not_called_partial(run):
    assert run("--erase", url="127.0.0.1:9", code=1) == ["rafthttp: connection refused"]


def test_all_needs_erase(cluster, run):
    assert "--all needs --erase" in run("--all", code=2)[0]
    assert not cluster.schemes
