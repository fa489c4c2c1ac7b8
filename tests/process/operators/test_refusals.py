"""What `serve` refuses, each in one clear line and with an exit code that is not 0."""

import socket
import sqlite3
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from harness.processes.program import Program
from harness.servers.ports import free_ports
from harness.servers.processes import ServeCluster, command, run_cli
from harness.waiting import PROMPT_SECONDS_MAX, TIMEOUT_SECONDS, wait_until

pytestmark = pytest.mark.usefixtures("real_starts")

MEMORY = ("--in-memory",)


def refused(*arguments: str) -> str:
    """The line that `serve` refuses with."""
    done = run_cli("serve", *arguments)
    assert done.returncode in {1, 2}, done.stderr
    assert done.stdout == ""
    (line,) = (one for one in done.stderr.splitlines() if "has the role member" not in one)
    assert line.startswith("rafthttp: ")
    return line.removeprefix("rafthttp: ")


@pytest.mark.parametrize(
    ("arguments", "says"),
    [
        (("--id", "a&b", *MEMORY), "server id"),
        (("--id", "a\r\nb", *MEMORY), "server id"),
        (("--id", "x" * 300, *MEMORY), "server id"),
        (("--id", "n1", "--path", "raft", *MEMORY), "path"),
        (("--id", "n1", *MEMORY, "--members", "127.0.0.1:1"), "lacks this node's own address"),
    ],
)
def test_invalid_names_and_paths_are_refused(arguments: tuple[str, ...], says: str) -> None:
    (port,) = free_ports(1)
    address = f"127.0.0.1:{port}"
    assert says in refused("--listen", address, "--members", address, *arguments)


def test_unusable_data_directories_are_refused(cluster: ServeCluster, tmp_path: Path) -> None:
    n1, n2, n3 = cluster.nodes
    (port,) = free_ports(1)
    address = f"127.0.0.1:{port}"
    listen = ("--listen", address, "--members", address)
    owner = n1.process
    assert owner is not None
    line = refused("--id", "n1", *listen, "--data-dir", str(n1.data_dir))
    assert f"in use by process {owner.pid}" in line

    n2.terminate()
    line = refused("--id", "other", *listen, "--data-dir", str(n2.data_dir))
    assert "n2" in line
    assert "other" in line

    n3.terminate()
    with closing(sqlite3.connect(n3.data_dir / "raft.db")) as database:
        (version,) = database.execute("PRAGMA user_version").fetchone()
        database.execute(f"PRAGMA user_version = {version + 1}")
        database.commit()
    assert "knows formats up to" in refused("--id", "n3", *listen, "--data-dir", str(n3.data_dir))

    file = tmp_path / "file"
    file.write_text("")
    for place in (file, file / "below", Path("/proc/rafthttp")):
        line = refused("--id", "n1", *listen, "--data-dir", str(place))
        assert str(place) in line


def test_a_port_in_use_is_refused_before_anything_is_written(
    cluster: ServeCluster, tmp_path: Path
) -> None:
    address = cluster.nodes[0].address
    line = refused(
        *("--id", "n9", "--listen", address, "--members", address),
        *("--data-dir", str(tmp_path / "n9")),
    )
    assert line == f"cannot listen on {address}: address already in use"
    assert not (tmp_path / "n9").exists(), "nothing is written before the port is there"


def test_a_voter_without_a_disk_logs_a_warning(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    address = f"127.0.0.1:{port}"
    log = tmp_path / "log"
    process = Program(
        command("serve", "--id", "n1", "--listen", address, "--members", address, *MEMORY),
        log=log,
    )
    try:
        wait_until(lambda: "keeps nothing on disk" in log.read_text(), "the warning")
    finally:
        process.terminate()
        assert process.wait(TIMEOUT_SECONDS) == 0


def test_a_node_stops_at_once_while_a_write_waits(
    cluster: ServeCluster,
) -> None:
    n1, n2, n3 = cluster.nodes
    assert cluster.http.put(f"{n1.url}/kv/k", content=b"v").status_code == 204
    n2.kill()
    n3.kill()
    with socket.create_connection(split(n1.address)) as waiting:
        waiting.sendall(b"PUT /kv/waits HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\nx")
        waiting.settimeout(TIMEOUT_SECONDS)
        # A second request on the way means that the first was read.
        assert cluster.http.get(f"{n1.url}/healthz").status_code == 200
        assert n1.terminate() < PROMPT_SECONDS_MAX
        head = waiting.recv(4096)
    assert head.startswith((b"HTTP/1.1 503", b"HTTP/1.1 504"))
    assert "Traceback" not in n1.output()


@pytest.mark.parametrize("guard", [("--insecure",), ("--allow", "127.0.0.0/8")])
def test_an_access_option_allows_a_port_that_others_can_reach(
    clusters: Callable[..., ServeCluster], guard: tuple[str, ...]
) -> None:
    cluster = clusters(2, guard)
    for node in cluster.nodes:
        node.extra = ["--listen", f"0.0.0.0:{node.address.rpartition(':')[2]}"]
        node.advertised = node.address
    cluster.start_all()
    assert cluster.http.put(f"{cluster.nodes[1].url}/kv/k", content=b"v").status_code == 204


def split(address: str) -> tuple[str, int]:
    host, _, port = address.rpartition(":")
    return host, int(port)
