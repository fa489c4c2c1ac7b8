"""A variable that nearly is one of ours is refused, and all others pass."""

import re

import pytest

from harness.pages import ROOT
from rafthttp import Client, ConfigError, Node
from rafthttp.cli import run
from rafthttp.support.variables import VARIABLES, refuse_misspelt_variables


@pytest.mark.parametrize(
    ("name", "meant"),
    [
        *(
            (name, "MEMBERS")
            for name in (
                *("RAFTHTTP_MEMBER", "RAFTHTTP_MEMEBRS", "RAFTHTTP__MEMBERS", "RAFTHTTP-MEMBERS"),
                *("RAFT_HTTP_MEMBERS", "RAFT_HTTP_MEMBER", "RAFTHTP_MEMBERS", "RATFHTTP_MEMBERS"),
                *("rafthttp_members", "RAFTHTTP_MEMBERS ", "\ufeffRAFTHTTP_MEMBERS"),
            )
        ),
        *((f"RAFTHTTP_{name}", "ADDRESS") for name in ("ADRESS", "ADRES", "ADDR", "ADDRESSES")),
        *((f"RAFTHTTP_{name}", "DATA_DIR") for name in ("DATADIR", "DATA_DIRECTORY", "DATE_DIR")),
        *((name, "ID") for name in ("RAFTHTTP_Id", "RAFT_HTTP_ID", "RAFTHTP_ID")),
        ("RAFTHTTP_SECRETS_FILE", "SECRET_FILE"),
        ("RAFTHTTP_TLS_CRT", "TLS_CERT"),
        ("RAFTHTTP_WORKER", "WORKERS"),
        ("RAFTHTTP_URI", "URL"),
        *((f"RAFTHTTP_TLS_{name}_FILE", f"TLS_{name}") for name in ("CERT", "KEY", "CA")),
        *((f"RAFTHTTP_{name}", f"{name}_FILE") for name in ("TOKEN", "SECRET", "CLIENT_KEY")),
        *((name, "DATA_DIR") for name in ("RAFTHTTP_DATA", "RAFTHTTP_DATA_PATH", "rafthttp_data")),
        ("RAFTHTTP_MEMBERS_LIST", "MEMBERS"),
        ("RAFTHTTP_TLS", "TLS_CA or RAFTHTTP_TLS_CERT or RAFTHTTP_TLS_KEY"),
    ],
)
def test_a_near_miss_is_refused_with_the_right_name(monkeypatch, name, meant):
    monkeypatch.setenv(name, "")
    refuse_misspelt_variables()
    monkeypatch.setenv(name, "hunter2")
    with pytest.raises(ConfigError, match=f"Rename it to RAFTHTTP_{meant},") as refusal:
        refuse_misspelt_variables()
    assert "hunter2" not in str(refusal.value)


def test_what_kubernetes_and_docker_set_for_a_service_passes(monkeypatch):
    services = ("RAFTHTTP", "RAFTHTTP_TLS", "RAFTHTTP_0", "RAFT_HTTP", "RAFTHTTP_MEMBER")
    endings = ("PORT", "PORT_8000_TCP_ADDR", "SERVICE_HOST", "SERVICE_PORT_HTTP", "NAME", "ENV_ID")
    for service in (*services, "RAFTHTTP_MEMBERS", "RAFTHTTP_DATA"):
        for ending in endings:
            monkeypatch.setenv(f"{service}_{ending}", "1")
    refuse_misspelt_variables()


def test_ours_and_those_of_other_programs_pass(monkeypatch):
    others = ("RAFT_MEMBERS", "MEMBERS", "RAFTHTTP", "RAFTHTTP_IP", "RAFTHTTP_UID", "HTTP_PROXY")
    for name in (*VARIABLES, *others, "RAFTHTTP_IMAGE", "RAFTHTTP_VERSION"):
        monkeypatch.setenv(name, "1")
    refuse_misspelt_variables()


@pytest.mark.slow
def test_each_variable_that_the_deployments_and_the_tools_name_passes(monkeypatch):
    folders = ("deploy", "harness", "bench", "examples", "tools", "src/rafthttp/testing")
    files = [file for name in folders for file in (ROOT / name).rglob("*") if file.is_file()]
    files = [file for file in files if "wrong_settings" not in file.parts]  # misspelt on purpose
    texts = (file.read_bytes() for file in files if file.suffix != ".pyc")
    names = {name for text in texts for name in re.findall(rb"\bRAFTHTTP_\w*[A-Z]\b", text)}
    assert b"RAFTHTTP_MEMBERS" in names
    for name in names:
        monkeypatch.setenv(name.decode(), "1")
    refuse_misspelt_variables()


async def test_a_node_does_not_start(monkeypatch):
    monkeypatch.setenv("RAFTHTTP_MEMBER", "127.0.0.1:1")
    with pytest.raises(ConfigError, match="'RAFTHTTP_MEMBER'"):
        await Node().start()


def test_a_client_does_not_call(monkeypatch):
    monkeypatch.setenv("RAFTHTTP_MEMBER", "127.0.0.1:1")
    with pytest.raises(ConfigError, match="'RAFTHTTP_MEMBER'"), Client() as client:
        client.cache.get("key")


@pytest.mark.parametrize("command", ["member", "serve", "status"])
def test_a_command_does_not_run(monkeypatch, capsys, command):
    monkeypatch.setenv("RAFTHTTP_DATADIR", "data")
    assert run([command]) == 1
    assert "Rename it to RAFTHTTP_DATA_DIR" in capsys.readouterr().err
