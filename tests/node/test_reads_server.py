"""In the shared directory, only a reader with the key and the cluster's id gets the table."""

import asyncio
import logging
import os
import socket
import sys
from contextlib import asynccontextmanager, suppress
from types import SimpleNamespace

import pytest
import trustme
from fastapi import FastAPI

from harness.clocks.virtual_time import in_virtual_time
from harness.servers.in_process import address_of, loopback_listener, served
from harness.servers.typed_nodes import Empty, TypedNodes
from harness.waiting import until
from rafthttp import AsyncClient, Node
from rafthttp.client.features.cache import reader_of
from rafthttp.features.cache.local import link, reader
from rafthttp.features.cache.local.reader import ReadCounts, Tally
from rafthttp.features.cache.local.table import NO_TABLE, find, has_lease
from rafthttp.features.cache.operations import Fetch
from rafthttp.host.place import reads_dir
from rafthttp.host.place.place import shorten_path
from rafthttp.host.place.reads_dir import Challenge, Claim, Verdict, make_proof
from rafthttp.http.outgoing.dial import dial_tcp
from rafthttp.http.security.access import allow_loopback
from rafthttp.http.security.roles import Role, role_key
from rafthttp.http.security.secret_files import write_secret
from rafthttp.http.security.tls_files import TLSFiles
from rafthttp.member.member_setup import MemberSetup
from rafthttp.node import reads_server
from rafthttp.node.run_mode import RunMode
from rafthttp.support.frames import framed, receive_descriptors, receive_frame
from rafthttp.version import VERSION

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux can seal a file")

SECRET = "a" * 32
NEW_SECRET = "b" * 32
KEY = role_key(SECRET, Role.CLIENT)


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch, caplog):
    path = tmp_path / ("longer than the name of a socket " * 4) / "reads"
    write_secret(tmp_path / "secret", SECRET)
    monkeypatch.setenv("RAFTHTTP_SECRET_FILE", str(tmp_path / "secret"))
    monkeypatch.setenv("RAFTHTTP_DATA_DIR", str(tmp_path / "data"))
    monkeypatch.setenv("RAFTHTTP_READS_DIR", f' "{path}" ')
    monkeypatch.setattr(link, "REPORT_SECONDS", 0.01)
    monkeypatch.setattr(reader, "REPORT_SECONDS", 0.05)
    monkeypatch.setattr(reads_server, "_POLL_SECONDS", 0.01)
    monkeypatch.setattr("rafthttp.member.membership.member.EMPTY_SECONDS", 0)
    monkeypatch.setattr("rafthttp.member.membership.discovery.PAUSE_SECONDS", 0.001)
    caplog.set_level(logging.INFO, "rafthttp")
    return path


@pytest.fixture
def listener():
    with loopback_listener() as sock:
        yield sock


@asynccontextmanager
async def run_member(listener, **options):
    data_dir = os.environ["RAFTHTTP_DATA_DIR"]
    node = Node(Empty, address=address_of(listener), data_dir=data_dir, **options)
    mode = RunMode(setup=MemberSetup(is_command=True))  # as under `rafthttp member --listen`
    with node.process.running_as(mode):
        async with served(node.mount(FastAPI()), listener.dup()):
            await pages(node).add("key", "first")
            yield node


def pages(owner):
    return owner.cache.namespace("pages", local_reads=True)


def table_of(owner):
    if isinstance(owner, Node):
        return owner._reader().memory
    return reader_of(owner.internals.get_background).memory


async def read_until(owner, value, condition, key="key"):
    async with asyncio.timeout(30):
        while True:
            assert await pages(owner).get(key) == value
            if condition():
                return
            await asyncio.sleep(0.005)


async def read_locally(owner, value, key="key"):
    await read_until(owner, value, lambda: find(table_of(owner), "pages", [key]), key)


def connect(directory):
    sock = socket.socket(socket.AF_UNIX)
    with shorten_path(directory / "reads.sock") as name:
        sock.connect(name)
    sock.setblocking(False)
    return sock


async def send_claim(sock, node, key=KEY, signer=Role.CLIENT, challenge=None, **fields):
    sent_challenge = await receive_frame(sock, Challenge)
    cluster_id = node.process.running.membership.cluster_view().cluster_id
    true_fields = {"cluster_id": cluster_id, "clock_offset": reads_dir.read_clock_offset()}
    claim = Claim(b"nonce", **(true_fields | fields))
    claim.proof = make_proof(key, signer, challenge or sent_challenge, claim)
    sock.sendall(framed(claim))
    return await receive_frame(sock, Verdict)


async def count_tables_until_closed(sock):
    count = 0
    with suppress(ConnectionResetError):
        while True:
            data, descriptors = await asyncio.wait_for(receive_descriptors(sock, 1024), 30)
            for descriptor in descriptors:
                os.close(descriptor)
                count += 1
            if not data:
                break
    return count


async def test_a_claim_needs_the_key_the_cluster_and_the_clock(tmp_path, directory):
    async with Node(Empty, data_dir=tmp_path / "data") as node:
        await node.cache.get("key")
        for change, cause in [
            ({"key": role_key(NEW_SECRET, Role.CLIENT)}, "key"),
            ({"signer": Role.MEMBER}, "key"),
            ({"challenge": Challenge(b"of an earlier connection")}, "key"),
            ({"cluster_id": "other"}, "another cluster"),
            ({"cluster_id": ""}, "another cluster"),
            ({"clock_offset": "0 1"}, "another clock"),
        ]:
            with connect(directory) as sock:
                verdict = await send_claim(sock, node, **change)
                assert cause in verdict.refusal
                assert verdict.proof == b""
                assert await count_tables_until_closed(sock) == 0
        with connect(directory) as sock:
            assert (await send_claim(sock, node)).refusal == ""
            sock.shutdown(socket.SHUT_WR)
            assert await count_tables_until_closed(sock) == 1


@pytest.mark.slow
async def test_a_reader_says_its_release(listener, monkeypatch):
    judge, versions = reads_server.ReadsServer._judge, []

    def note_version(server, challenge, claim):
        versions.append(claim.version)
        return judge(server, challenge, claim)

    monkeypatch.setattr(reads_server.ReadsServer, "_judge", note_version)
    async with run_member(listener), AsyncClient(address_of(listener)) as client:
        await read_locally(client, "first")
    assert set(versions) == {VERSION}


async def test_local_reads_see_writes_and_survive_a_restart_of_either_side(listener):
    async with AsyncClient([address_of(listener)]) as client:
        async with run_member(listener) as node:
            await read_locally(client, "first")
            await pages(node).set("key", "second")
            await read_locally(client, "second")
        assert not has_lease(table_of(client))
        async with run_member(listener) as node:
            await read_locally(client, "second")
            async with AsyncClient(f"rafthttp://{node.address}") as new_client:
                await read_locally(new_client, "second")


@pytest.mark.slow
@pytest.mark.parametrize("role", Role)
async def test_each_key_that_reads_over_tcp_has_the_table_until_it_is_withdrawn(
    listener, tmp_path, role
):
    write_secret(tmp_path / "key", role_key(SECRET, role))
    async with (
        run_member(listener) as node,
        AsyncClient([node.address], key_file=tmp_path / "key") as client,
    ):
        await read_locally(client, "first")
        table = table_of(client)
        node.handler.identity.secrets = [NEW_SECRET]
        await pages(node).set("key", "after the withdrawal")
        await read_locally(node, "after the withdrawal")
        assert not has_lease(table)
        assert table.find(b"after the withdrawal") == -1


@pytest.mark.slow
async def test_a_withdrawn_key_keeps_only_a_table_that_gets_no_more_values(listener, tmp_path):
    write_secret(tmp_path / "key", role_key(NEW_SECRET, Role.CLIENT))
    async with (
        run_member(listener) as node,
        AsyncClient([node.address], key_file=tmp_path / "key") as staying,
    ):
        async with AsyncClient([node.address]) as leaving:
            await read_locally(leaving, "first")
            old_table = table_of(leaving)
        node.handler.identity.secrets = [NEW_SECRET, SECRET]
        await pages(node).set("key", "with both keys")
        for owner in (staying, node):
            await read_locally(owner, "with both keys")
        assert old_table.find(b"with both keys") > 0

        node.handler.identity.secrets = [NEW_SECRET]
        assert not has_lease(old_table)
        await pages(node).set("key", "after the withdrawal")
        for owner in (staying, node):
            await read_locally(owner, "after the withdrawal")
        assert not has_lease(old_table)
        assert old_table.find(b"after the withdrawal") == -1


@pytest.mark.slow
async def test_a_client_that_changes_its_cluster_leaves_the_table_at_once(listener):
    async with run_member(listener) as node, AsyncClient([node.address]) as client:
        await read_locally(client, "first")

        async def move(sender):
            sender.cluster.move_to("other")
            return table_of(client)

        assert await client.internals.get_background().run_on_loop(move) is NO_TABLE


@pytest.mark.wide
async def test_a_missed_key_enters_the_table_although_another_member_answers(tmp_path, caplog):
    async with TypedNodes(tmp_path / "cluster", Empty, size=2) as nodes:
        assert "another member uses the directory" in caplog.text
        second = nodes.running[1]
        write_secret(tmp_path / "key", role_key(second.handler.identity.secrets[0], Role.CLIENT))
        async with AsyncClient([second.address], key_file=tmp_path / "key") as client:
            await read_locally(client, None, key="never written")


@pytest.mark.slow
async def test_a_reader_takes_no_table_without_a_proof(listener, directory, monkeypatch, caplog):
    monkeypatch.setattr(
        reads_server.ReadsServer, "_judge", lambda self, challenge, claim: Verdict(claim.proof)
    )
    async with run_member(listener) as node, AsyncClient([node.address]) as client:
        await read_until(client, "first", lambda: "has not proved" in caplog.text)
        assert table_of(client) is NO_TABLE


@pytest.mark.slow
async def test_a_bad_report_ends_only_its_connection(listener, directory, caplog):
    async with run_member(listener) as node:
        for report in [
            (1 << 20).to_bytes(4),  # only the length of a large one
            framed("no report"),
            framed(ReadCounts({"n" * 201: Tally()}, [], {})),
            framed(ReadCounts({"name": Tally()}, [], {})).replace(b"name", b"\xff" * 4),
            framed(ReadCounts({"pages": Tally(hits=-1)}, [], {})),
            framed([{}, [["clear", "pages"]]]),
        ]:
            with connect(directory) as sock:
                await send_claim(sock, node)
                sock.sendall(report)
                assert await count_tables_until_closed(sock) == 1
        await read_locally(node, "first")
    assert "internal error" not in caplog.text


@in_virtual_time
async def test_the_reports_of_all_readers_get_a_fifth_of_the_members_time(monkeypatch):
    clock = asyncio.get_running_loop().time
    began = clock()
    handled_at = []
    # Each report takes one second of processor time.
    monkeypatch.setattr(link, "time", SimpleNamespace(thread_time=lambda: len(handled_at)))

    def handle(report):
        handled_at.append(clock() - began)
        assert (len(report.tallies), len(report.lacking)) == (1000, 256)

    tallies = {str(number): Tally() for number in range(1001)}
    body = framed(ReadCounts(tallies, [Fetch("pages", ["key"])] * 257, {}))[4:]
    pacer = link.ReportPacer()
    await asyncio.gather(*(pacer.handle(body, handle) for _ in range(3)))
    assert handled_at == pytest.approx([0, 4, 8])


async def test_a_report_of_many_keys_is_shortened_to_what_the_member_accepts():
    table_reader = reader.TableReader()
    table_reader.calls_over_tcp = True
    for namespace in "abc":  # together 750 kB
        table_reader._read_keys[namespace] = dict.fromkeys(f"{n:1000}" for n in range(250))
    assert 250_000 < len(link._encode_report(table_reader)) <= link._REPORT_BYTES_MAX


@pytest.mark.slow
async def test_connections_are_limited_in_time_and_number(listener, directory, monkeypatch):
    monkeypatch.setattr(reads_server, "_READERS_MAX", 1)
    async with run_member(listener) as node:
        with monkeypatch.context() as patch, connect(directory) as silent:
            patch.setattr(reads_dir, "HANDSHAKE_SECONDS", 0)
            assert await count_tables_until_closed(silent) == 0
        with connect(directory) as first:
            await send_claim(first, node)
            first.shutdown(socket.SHUT_WR)  # it has not taken its table, so it keeps its place
            for _ in range(2):
                with connect(directory) as surplus, pytest.raises(ConnectionResetError):
                    await receive_frame(surplus, Challenge)


@pytest.mark.slow
async def test_reads_go_over_tcp_while_others_can_write_the_directory(listener, directory, caplog):
    directory.mkdir(parents=True)
    directory.chmod(0o775)
    async with run_member(listener) as node, AsyncClient([node.address]) as client:
        await read_until(client, "first", lambda: caplog.text.count("the mode 755") == 2)
        assert list(directory.iterdir()) == []
        directory.chmod(0o755)
        await read_locally(client, "first")
        (directory / "reads.sock").unlink()
        await until((directory / "reads.sock").exists, "a new socket")


def test_the_directory_of_another_user_is_not_used(directory, monkeypatch):
    other_user = os.geteuid() + 1
    monkeypatch.setattr(os, "geteuid", lambda: other_user)
    with pytest.raises(PermissionError, match=f"Give it to user {other_user}"):
        reads_server._prepare_path(directory / "reads.sock")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("option", "cause"),
    [("authorize", "has authorize="), ("tls", "need certificates"), ("dial", "has dial=")],
)
async def test_a_member_that_demands_more_than_the_key_offers_no_table(
    option, cause, listener, directory, tmp_path, caplog
):
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca")
    authority.issue_cert("n1").private_key_and_cert_chain_pem.write_to_path(tmp_path / "pem")
    tls = TLSFiles(cert=tmp_path / "pem", key=tmp_path / "pem", ca=tmp_path / "ca")
    options = {"authorize": allow_loopback, "tls": tls, "dial": dial_tcp()}
    async with (
        run_member(listener, **{option: options[option]}) as node,
        AsyncClient([node.address]) as client,
    ):
        await read_until(client, "first", lambda: "gets no table" in caplog.text)
        assert cause in caplog.text
        assert not directory.exists()
