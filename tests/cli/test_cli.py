"""The command line in this process: options, refusals, and a cluster member asked for real."""

import io
import json
import re
import sys
from collections.abc import Iterator
from importlib.metadata import version
from pathlib import Path

import pytest
import trustme

from harness.processes.program import Program
from harness.servers.in_process import address_of, loopback_listener
from harness.servers.processes import ServeCluster, ServeProcess, serve_cluster
from harness.waiting import wait_until
from rafthttp import cli
from rafthttp.cli.service.kv import explained
from rafthttp.cli.service.process import ServeOptions
from rafthttp.kv.client import ServiceError
from rafthttp.raft import IS_COMPILED

LISTEN = ("--id", "n1", "--listen", "127.0.0.1:1")  # nothing here gets as far as the port
MEMORY = ("--in-memory",)


def refused(capsys: pytest.CaptureFixture[str], *arguments: str) -> str:
    """The line that a command is refused with."""
    assert cli.run(list(arguments)) in {1, 2}
    captured = capsys.readouterr()
    assert captured.out == ""
    (line,) = captured.err.splitlines()
    assert line.startswith("rafthttp: ")
    return line.removeprefix("rafthttp: ")


@pytest.mark.parametrize(
    ("arguments", "says"),
    [
        (("--id", "n1", "--listen", "0.0.0.0:1", *MEMORY), "--advertise"),
        (
            ("--id", "n1", "--listen", "0.0.0.0:1", "--advertise", "h:1", *MEMORY),
            "give --token-file, --allow or --tls-ca, or --insecure",
        ),
        (("--id", "n1", "--listen", "192.0.2.1:1", *MEMORY), "from other machines"),
        (("--id", "n1", "--listen", "[2001:db8::1]:1", *MEMORY), "from other machines"),
        (("--id", "n1", "--listen", "example.org:1", *MEMORY), "from other machines"),
        (("--id", "n1", "--listen", "127.0.0.1", *MEMORY), "HOST:PORT"),
        (("--id", "n1", "--listen", "127.0.0.1:0", *MEMORY), "HOST:PORT"),
        (("--id", "n1", "--listen", "127.0.0.1:65536", *MEMORY), "HOST:PORT"),
        ((*LISTEN, "--advertise", "nonsense", *MEMORY), "--advertise"),
        (LISTEN, "--data-dir DIR or --in-memory"),
        ((*LISTEN, "--data-dir", "/tmp/x", *MEMORY), "--data-dir DIR or --in-memory"),
        (
            ("--id", "n1", "--listen", "192.0.2.1:1", "--in-memory", "--members", "192.0.2.1:1"),
            "need the same secret: give --secret-file FILE",
        ),
        ((*LISTEN, *MEMORY, "--timeout", "0"), "--timeout is 0"),
        ((*LISTEN, *MEMORY, "--timeout", "-1.5"), "--timeout is -1.5"),
        ((*LISTEN, *MEMORY, "--timeout", "nan"), "--timeout is 'nan'"),
        ((*LISTEN, *MEMORY, "--timeout", "soon"), "--timeout"),
        ((*LISTEN, *MEMORY, "--allow", "10.0.0.0/99"), "not a network"),
        ((*LISTEN, *MEMORY, "--token-file", "/does/not/exist"), "cannot read the token file"),
        ((*LISTEN, "--advertise", "0.0.0.0:1", *MEMORY), "--advertise 0.0.0.0:1 names no host"),
        ((*LISTEN, "--advertise", "[::]:1", *MEMORY), "--advertise [::]:1 names no host"),
        (
            ("--id", "n1", "--listen", "0.0.0.0:1", *MEMORY),
            "where the other nodes reach this one; and 0.0.0.0:1 can be reached",
        ),
        ((*LISTEN, *MEMORY, "--insecure", "--allow", "10.0.0.0/8"), "cannot be used with"),
        ((*LISTEN, *MEMORY, "--insecure", "--tls-ca", "f"), "cannot be used with"),
        ((*LISTEN, *MEMORY, "--path", "/kv"), "--path is /kv, but the key-value API uses /kv"),
        ((*LISTEN, *MEMORY, "--path", "/kv/raft"), "the key-value API uses /kv"),
        ((*LISTEN, *MEMORY, "--path", "/status"), "the key-value API uses /status"),
        ((*LISTEN, *MEMORY, "--nonsense"), "(see `rafthttp serve --help`)"),
        (("--listen", "127.0.0.1:1", *MEMORY), "--id"),
        (("--id", "n1", *MEMORY), "--listen"),
        ((*LISTEN, *MEMORY, "--nonsense"), "--nonsense"),
    ],
)
def test_serve_refuses_invalid_options_in_one_line(
    capsys: pytest.CaptureFixture[str], arguments: tuple[str, ...], says: str
) -> None:
    assert says in refused(capsys, "serve", *arguments)


def test_an_empty_token_file_is_refused(capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    token = tmp_path / "token"
    token.write_text(" \n")
    line = refused(capsys, "serve", *LISTEN, *MEMORY, "--token-file", str(token))
    assert "must have at least one line" in line


def test_serve_takes_every_setting_of_security_from_the_environment(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    authority = trustme.CA()
    issued = authority.issue_cert("127.0.0.1")
    authority.cert_pem.write_to_path(tmp_path / "tls_ca")
    issued.private_key_pem.write_to_path(tmp_path / "tls_key")
    issued.cert_chain_pems[0].write_to_path(tmp_path / "tls_cert")
    (tmp_path / "token_file").write_text("1" * 16 + "\n" + "2" * 16)
    (tmp_path / "secret_file").write_text("s" * 32)
    for file in tmp_path.iterdir():
        monkeypatch.setenv(f"RAFTHTTP_{file.name.upper()}", str(file))
    monkeypatch.setenv("RAFTHTTP_ALLOW", "10.0.0.0/8,10.1.0.0/16")
    monkeypatch.setenv("RAFTHTTP_MEMBERS", "10.0.0.1:1")
    started: list[ServeOptions] = []
    monkeypatch.setattr("rafthttp.cli.service.process.run", started.append)
    assert cli.run(["serve", "--id", "n1", "--listen", "10.0.0.1:1", "--in-memory"]) == 0
    (options,) = started
    assert options.mutual_tls
    assert options.token is not None
    assert options.token.first == "1" * 16
    assert options.secret_file == tmp_path / "secret_file"
    assert [str(network) for network in options.allow] == ["10.0.0.0/8", "10.1.0.0/16"]


@pytest.mark.parametrize(
    ("arguments", "says"),
    [
        (("leave",), "--url"),
        (("status", "--url", "ftp://127.0.0.1:1"), "is not a URL of the form"),
        (("status", "--url", "127.0.0.1:1", "--timeout", "1"), "127.0.0.1:1: connection refused"),
        (("status", "--url", "http://127.0.0.1:1", "--timeout", "0"), "--timeout is 0"),
        (("status", "--url", "http://127.0.0.1:1", "--timeout", "1"), "cannot connect"),
        (("leave", "--url", "http://127.0.0.1:1"), "cannot connect to 127.0.0.1:1"),
        (("leave", "--url", "127.0.0.1:x"), "is not a URL"),
        (
            ("remove", "--url", "ftp://127.0.0.1:1", "n1"),
            "is not a URL of the form http[s]://HOST:PORT",
        ),
        (("transfer", "--url", "127.0.0.1:1", "--timeout", "0"), "--timeout is 0"),
        (("kv", "get", "k", "--url", "http://127.0.0.1:1", "--timeout", "1"), "cannot connect"),
        (("kv", "get", "", "--url", "http://127.0.0.1:1"), "key is empty"),
        (("kv", "get", "k", "--url", "127.0.0.1:1 x:y"), "--url: entry 2 is not HOST:PORT"),
        (("kv", "get", "k", "--url", "127.0.0.1:1", "--timeout", "-1"), "--timeout is -1"),
        (("kv", "put", "k", "v", "--file", "f"), "not both"),
        (("kv", "put", "k", "v", "--ttl", "0"), "--ttl is 0.0; it must be above 0"),
        (("kv", "put", "k", "v", "--ttl", "soon"), "--ttl is 'soon'"),
        (("kv", "put", "k", "--file", "/does/not/exist"), "cannot read"),
        (("cluster", "--nodes", "0"), "--nodes"),
        (("cluster", "--port", "65535"), "not 3 ports"),
        (("cluster", "--data-dir", "/proc/nowhere"), "cannot write to /proc/nowhere"),
        (("nonsense",), "(see `rafthttp --help`)"),
        (("kv", "get"), "(see `rafthttp kv get --help`)"),
    ],
)
def test_other_commands_refuse_in_one_line(
    capsys: pytest.CaptureFixture[str], arguments: tuple[str, ...], says: str
) -> None:
    assert says in refused(capsys, *arguments)


@pytest.mark.parametrize("arguments", [(), ("--help",), ("-h",), ("kv",), ("kv", "-h")])
def test_help_names_the_commands(
    capsys: pytest.CaptureFixture[str], arguments: tuple[str, ...]
) -> None:
    assert cli.run(list(arguments)) == (2 if arguments in {(), ("kv",)} else 0)
    described = re.findall(r"^  (\w+)  +[A-Z].+\.", capsys.readouterr().out, re.MULTILINE)
    if "kv" in arguments:
        assert described == ["get", "put", "delete", "watch"]
    else:
        assert described == list(dict.fromkeys(name.split()[0] for name in cli.COMMANDS))


@pytest.mark.parametrize("flag", ["-h", "--help"])
def test_the_help_of_a_command_describes_its_options(
    capsys: pytest.CaptureFixture[str], flag: str
) -> None:
    assert cli.run(["serve", flag]) == 0
    text = capsys.readouterr().out
    assert text.startswith("usage: rafthttp serve ")
    for option in ("--id ID", "--listen HOST:PORT", "--data-dir DIR"):
        assert re.search(rf"^  {option}\s+\w+", text, re.MULTILINE), option


@pytest.mark.wide
def test_help_and_version_need_no_package_of_the_service() -> None:
    code = """
import sys
sys.modules.update(dict.fromkeys(
    "typer click rich httpx starlette uvicorn sortedcontainers prometheus_client".split()
))
from rafthttp import cli
lines = [[*name.split(), "--help"] for name in ("", "kv", *cli.COMMANDS)]
sys.exit(max(map(cli.run, [*lines, ["--version"]])))
"""
    done = Program.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout.count("usage: rafthttp") == len(cli.COMMANDS) + 2


def test_migrate_reports_a_directory_without_data(
    capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    assert "has no data of a server" in refused(
        capsys, "migrate", str(tmp_path), str(tmp_path / "f")
    )


def test_an_invalid_id_is_refused(capsys: pytest.CaptureFixture[str]) -> None:
    with loopback_listener() as listener:
        address = address_of(listener)
    line = refused(capsys, "serve", "--id", "a b", "--listen", address, *MEMORY)
    assert "'a b' contains a character that is not allowed; use letters, digits and" in line


def test_version(capsys: pytest.CaptureFixture[str]) -> None:
    assert cli.run(["--version"]) == 0
    compiled = " (compiled)" if IS_COMPILED else ""
    assert capsys.readouterr().out == f"rafthttp {version('raft-http')}{compiled}\n"


def test_a_refused_token_is_explained(tmp_path: Path) -> None:
    error = ServiceError("a bearer token is needed", status=401)
    assert explained(error, None) == "the service needs a token: give --token-file FILE"
    assert "does not accept the token" in explained(error, tmp_path)
    assert explained(ServiceError("no", status=403), None) == "no"


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServeProcess]:
    with serve_cluster(tmp_path_factory.mktemp("one"), 1) as cluster:
        yield cluster.start_all()


def test_put_get_delete(capsysbinary: pytest.CaptureFixture[bytes], node: ServeProcess) -> None:
    at = ("--url", node.url)
    assert cli.run(["kv", "put", "a/b c", "väl\udcff", *at]) == 0
    assert cli.run(["kv", "get", "a/b c", *at]) == 0
    assert capsysbinary.readouterr().out == "väl".encode() + b"\xff"
    assert cli.run(["kv", "get", "a/b c", "--consistency", "stale", *at]) == 0
    capsysbinary.readouterr()
    assert cli.run(["kv", "delete", "a/b c", *at]) == 0
    assert cli.run(["kv", "get", "a/b c", *at]) == 1
    assert capsysbinary.readouterr() == (b"", b"rafthttp: there is no key 'a/b c'\n")


@pytest.mark.slow
def test_put_from_a_file_and_from_stdin(
    capsysbinary: pytest.CaptureFixture[bytes],
    monkeypatch: pytest.MonkeyPatch,
    node: ServeProcess,
    tmp_path: Path,
) -> None:
    at = ("--url", node.url)
    data = bytes(range(256))
    (tmp_path / "file").write_bytes(data)
    assert cli.run(["kv", "put", "k", "--file", str(tmp_path / "file"), *at]) == 0
    assert cli.run(["kv", "get", "k", *at]) == 0
    assert capsysbinary.readouterr().out == data
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(data[::-1])))
    assert cli.run(["kv", "put", "k", *at]) == 0
    assert cli.run(["kv", "get", "k", *at]) == 0
    assert capsysbinary.readouterr().out == data[::-1]


def test_status(capsys: pytest.CaptureFixture[str], node: ServeProcess) -> None:
    assert cli.run(["status", "--url", node.url]) == 0
    text = capsys.readouterr().out
    assert "n1 is healthy. n1 leads term" in text
    assert f"n1  {node.address}  leader" in text
    assert cli.run(["status", "--url", node.url, "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["leader"] == "n1"


@pytest.mark.slow
def test_every_harness_process_is_gone_afterwards(tmp_path: Path) -> None:
    with serve_cluster(tmp_path, 1) as cluster:
        assert isinstance(cluster, ServeCluster)
        started = cluster.start_all()
        wait_until(lambda: cluster.status(started), "it serves")
    assert not started.running
