"""With only a URL, an adapter uses the local socket and the table of the member on its host."""

import asyncio
import os
import shutil
import signal
import socket
import sys
from contextlib import contextmanager, suppress

import httpx
import psutil
import pytest
import trustme

from harness.processes.program import Program
from harness.servers.ports import free_ports
from harness.waiting import wait_until
from rafthttp import AsyncClient, Client, Node, RaftError
from rafthttp.client import nearby_member
from rafthttp.client.order import LOCAL
from rafthttp.contrib.clients import cluster_for

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="local reads need Linux"),
    pytest.mark.usefixtures("own_adapters"),
]

RUNWORKER = """
import asyncio
from shop import node

async def consume(scope, receive, send):
    print(node.process.role, await node.cache.incr("mails"))

asyncio.run(node.mount(consume)({"type": "channel", "channel": "mails"}, None, None))
"""

COUNT = """
import os
from rafthttp import Client
from rafthttp.contrib.clients import cluster_for

def count():
    return cluster_for(os.environ["RAFTHTTP_ADDRESS"]).blocking.incr("visits")

def view(environ, start_response):
    start_response("200 OK", [])
    with Client("rafthttp://" + os.environ["RAFTHTTP_ADDRESS"]) as client:
        return [b"%d" % client.cache.incr("visits")]
"""


def write_secret(path):
    path.write_text(os.urandom(32).hex())
    path.chmod(0o600)
    return str(path)


@pytest.fixture
def start(tmp_path, monkeypatch):
    monkeypatch.setenv("RAFTHTTP_SECRET_FILE", write_secret(tmp_path / "secret"))
    (tmp_path / "shop.py").write_text("import rafthttp\nnode = rafthttp.Node()\n")
    processes = []

    def start_member(address, directory, *arguments, **settings):
        listen = ["--listen", address] if address else []
        command = [sys.executable, "-m", "rafthttp", "member", *arguments, *listen]
        variables = os.environ | {"RAFTHTTP_DATA_DIR": str(tmp_path / directory), **settings}
        processes.append(Program(command, cwd=tmp_path, env=variables))
        wait_until((tmp_path / directory / "member.sock").exists, "the start", 60)
        return processes[-1]

    yield start_member
    for process in processes:
        process.shut_down()


def make_addresses(count):
    return [f"127.0.0.1:{port}" for port in free_ports(count)]


def open_pages(cluster):
    return cluster.blocking.namespace("pages", local_reads=True)


def wait_for_local_read(cluster, expected):
    def is_in_table():
        try:
            assert open_pages(cluster).get("key") == expected
        except RaftError:
            return False
        return cluster.reader().find("pages", ["key"])

    wait_until(is_in_table, "a local read", 60)


def test_a_member_is_found_after_its_start_and_after_a_restart(start):
    (address,) = make_addresses(1)
    cluster = cluster_for(address.replace("127.0.0.1", "localhost"), timeout=2)
    with pytest.raises(RaftError):
        open_pages(cluster).get("key")
    member = start(address, "data", "shop:node")
    with Client([address]) as client:
        client.cache.namespace("pages").set("key", "value")
    wait_for_local_read(cluster, "value")
    member.shut_down()
    start(address, "data", "shop:node")
    wait_for_local_read(cluster, "value")


def test_the_address_decides_and_not_the_directory_that_it_had(start):
    address, other_address = make_addresses(2)
    cluster = cluster_for(address)
    member = start(address, "first")
    open_pages(cluster).set("key", "of the first cluster")
    wait_for_local_read(cluster, "of the first cluster")
    member.shut_down()
    start(other_address, "first")
    start(address, "second")
    wait_for_local_read(cluster, None)


def test_a_listed_member_with_another_secret_is_passed_over(start, tmp_path):
    foreign, own = make_addresses(2)
    start(foreign, "foreign", "--secret-file", write_secret(tmp_path / "other"))
    start(own, "own")
    open_pages(cluster_for(own)).set("key", "own")
    wait_for_local_read(cluster_for([foreign, own]), "own")
    with pytest.raises(RaftError, match="does not accept the key"):
        open_pages(cluster_for(foreign)).get("key")


def test_calls_go_to_other_members_while_the_nearby_one_is_frozen(start):
    addresses = make_addresses(3)
    members = [
        start(address, f"data{number}", "--members", ",".join(addresses))
        for number, address in enumerate(addresses)
    ]
    cluster = cluster_for(addresses, timeout=30)
    open_pages(cluster).set("key", "old")
    wait_for_local_read(cluster, "old")
    sender = cluster.client.internals.get_background().sender
    assert set(sender.list_members()) == {LOCAL, *addresses[1:]}
    frozen = psutil.Process(members[0].pid).children(recursive=True)
    try:
        for process in frozen:
            process.send_signal(signal.SIGSTOP)
        open_pages(cluster_for(addresses, timeout=31)).set("key", "new")
        assert open_pages(cluster).get("key") == "new"
    finally:
        for process in frozen:
            process.send_signal(signal.SIGCONT)
    wait_for_local_read(cluster, "new")


@contextmanager
def web_server(directory, address):
    (directory / "web.py").write_text("from shop import node\napplication = node.wsgi(print)\n")
    command = [sys.executable, "-m", "gunicorn", "--bind", address, "web"]
    variables = os.environ | {"RAFTHTTP_DATA_DIR": "data", "RAFTHTTP_ADDRESS": address}
    server = Program(command, cwd=directory, env=variables)
    try:
        yield
    finally:
        server.shut_down()


@pytest.fixture
def single_member(tmp_path):
    """Give the directory `data` a cluster. Only then may a node with an address lack a list."""
    code = "import rafthttp\nwith rafthttp.Node(data_dir='data').in_thread(): pass"
    Program.check_output([sys.executable, "-c", code], cwd=tmp_path, timeout=60)


def test_a_member_behind_a_web_server_is_found_by_its_own_address(start, single_member, tmp_path):
    (address,) = make_addresses(1)
    try:
        with web_server(tmp_path, address):
            wait_for_local_read(cluster_for(address), None)
    finally:
        wait_until(lambda: not (tmp_path / "data/member.sock").exists(), "the member's end", 60)


def test_a_member_that_only_names_the_address_is_used_while_it_is_the_one_there(
    start, single_member, tmp_path, monkeypatch
):
    monkeypatch.setattr(nearby_member, "_RECHECK_SECONDS", 0.1)
    (address,) = make_addresses(1)
    start(None, "data", "shop:node", RAFTHTTP_ADDRESS=address)
    early = cluster_for(address)
    with web_server(tmp_path, address):
        wait_for_local_read(early, None)
    open_pages(early).set("key", "old")
    wait_for_local_read(early, "old")
    with pytest.raises(RaftError):
        open_pages(cluster_for(address, timeout=1)).get("key")
    start(address, "owner")
    open_pages(cluster_for(address, timeout=30)).set("key", "new")
    with Client([address]) as by_http:
        assert by_http.cache.namespace("pages").get("key") == "new"
    wait_until(lambda: open_pages(early).get("key") == "new", "the change of members", 60)


@pytest.fixture
def counting_site(start, single_member, tmp_path, monkeypatch):
    (address,) = make_addresses(1)
    monkeypatch.setenv("RAFTHTTP_ADDRESS", address)
    monkeypatch.chdir(tmp_path)
    (tmp_path / "visits.py").write_text(COUNT)
    (tmp_path / "shop.py").write_text(
        "import rafthttp, visits\n"
        "node = rafthttp.Node(data_dir='data')\n"
        "application = node.wsgi(visits.view)\n"
    )
    return address


def test_a_members_own_scripts_need_no_web_server(start, counting_site, monkeypatch):
    script = [sys.executable, "-c", "import visits; print(visits.count())"]
    member = [sys.executable, "-m", "rafthttp", "member", "shop:node", "--"]
    assert Program.check_output([*member, *script], timeout=60) == b"1\n"
    start(None, "data", "shop:node")
    monkeypatch.setenv("RAFTHTTP_DATA_DIR", "data")
    assert Program.check_output(script, timeout=60) == b"2\n"


def test_a_sole_sync_worker_need_not_answer_its_own_question(start, counting_site):
    start(None, "data", "shop:node")
    host, port = counting_site.split(":")
    with socket.create_server((host, int(port))) as listener:
        command = [sys.executable, "-m", "gunicorn", "--bind", f"fd://{listener.fileno()}", "shop"]
        server = Program(command, pass_fds=[listener.fileno()])
    try:
        assert httpx.get(f"http://{counting_site}/", timeout=60, trust_env=False).text == "1"
    finally:
        server.shut_down()


async def test_clients_without_the_tls_of_the_members_work_and_warn_once(start, tmp_path, caplog):
    addresses = make_addresses(2)
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca")
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(tmp_path / "pem")
    tls = {"RAFTHTTP_TLS_CA": "ca", "RAFTHTTP_TLS_CERT": "pem", "RAFTHTTP_TLS_KEY": "pem"}
    members = ",".join(addresses)
    for number, address in enumerate(addresses):
        start(address, f"data{number}", "--members", members, **tls)
    async with AsyncClient(f"rafthttp://{members}?timeout=60") as client:
        await client.cache.namespace("pages").set("key", "value")
        wait_until(lambda: "RAFTHTTP_TLS_CA" in caplog.text, "the warning", 60)
    wait_for_local_read(cluster_for(addresses), "value")
    assert caplog.text.count(f"cannot use the member at {addresses[1]}") == 1


def test_runworker_is_a_guest_of_the_member_process(start, tmp_path):
    start(*make_addresses(1), "data", "shop:node")
    variables = os.environ | {"RAFTHTTP_DATA_DIR": "data", "RAFTHTTP_ROLE": "worker"}
    command = [sys.executable, "-c", RUNWORKER]
    assert Program.check_output(command, cwd=tmp_path, env=variables, timeout=60) == b"guest 1\n"


async def test_many_clients_leave_the_member_descriptors_and_go_on_by_http(start):
    (address,) = make_addresses(1)
    (member,) = psutil.Process(start(address, "data").pid).children()
    member.rlimit(psutil.RLIMIT_NOFILE, (256, 256))
    for number in range(20):
        cache = cluster_for(address, timeout=10 + number / 100).on_loop
        assert await asyncio.gather(*(cache.get("key") for _ in range(16))) == [None] * 16
    assert len(member.net_connections("unix")) < 128
    assert member.num_fds() < 240


def test_idle_clients_give_their_places_to_a_busy_one_and_lose_no_call(start):
    (address,) = make_addresses(1)
    (member,) = psutil.Process(start(address, "data").pid).children()
    member.rlimit(psutil.RLIMIT_NOFILE, (128, 128))  # for 16 places
    busy, *idle = (cluster_for(address, timeout=60 + number) for number in range(19))
    for cluster in idle:
        cluster.blocking.incr("visits")
    open_pages(busy).set("key", "value")
    wait_for_local_read(busy, "value")
    assert [cluster.blocking.incr("visits") for cluster in idle] == list(range(19, 37))


def test_the_member_of_another_cluster_at_a_listed_address_gets_no_call_and_no_read(start, caplog):
    first, second = make_addresses(2)
    member = start(first, "own", "shop:node")
    cluster = cluster_for([first, second], timeout=60)
    open_pages(cluster).set("key", "own")
    wait_for_local_read(cluster, "own")
    member.shut_down()
    member = start(second, "own", "shop:node")
    start(first, "other", "shop:node")
    with Client([first], timeout=60) as stranger:
        stranger.cache.namespace("pages").set("key", "other")
        wait_until(lambda: open_pages(cluster).get("key") == "own", "the own member serves")
        open_pages(cluster).set("key", "later")
        assert open_pages(cluster).get("key") == "later"
        assert stranger.cache.namespace("pages").get("key") == "other"
    assert "changes to the cluster" not in caplog.text
    member.shut_down()
    assert wait_until(lambda: open_pages(cluster).get("key")) == "other"
    wait_for_local_read(cluster, "other")
    assert "changes to the cluster" in caplog.text


def test_a_new_cluster_on_this_host_is_followed_by_its_node_but_not_by_a_remembered_name(
    start, tmp_path, monkeypatch, caplog
):
    def look_up(host, *arguments, **options):
        if host not in names:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return real_look_up(names[host], *arguments, **options)

    (address,) = make_addresses(1)
    names = {"member.test": "127.0.0.1", "127.0.0.1": "127.0.0.1"}
    real_look_up = socket.getaddrinfo
    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    member = start(address, "data", "shop:node")
    url = "rafthttp://" + address.replace("127.0.0.1", "member.test")
    with (
        Client(Node(data_dir=tmp_path / "data"), timeout=60) as by_node,
        Client(url, timeout=2) as by_name,
    ):

        def read_by_name():
            with suppress(RaftError):
                return by_name.cache.get("visits")

        assert by_node.cache.incr("visits", 5) == 5
        nearby = by_name.internals.get_background().sender.local
        wait_until(lambda: read_by_name() and nearby.address, "the local socket is used")
        member.shut_down()
        shutil.rmtree(tmp_path / "data")
        del names["member.test"]
        start(address, "data", "shop:node")
        assert by_node.cache.incr("visits") == 1
        assert read_by_name() is None
        assert caplog.text.count("changes to the cluster") == 1
        names["member.test"] = "127.0.0.1"
        assert wait_until(read_by_name) == 1
