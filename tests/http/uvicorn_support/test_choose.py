"""`raft_protocol()` and `rafthttp serve` with a copy of uvicorn whose internals have changed."""

import os
import re
import shutil
import sys
from pathlib import Path

import httpx
import pytest
import uvicorn

from harness.processes.program import Program
from harness.servers.processes import serve_cluster
from harness.waiting import TIMEOUT_SECONDS
from rafthttp.http.uvicorn_support.httptools import RaftHttpToolsProtocol
from rafthttp.http.uvicorn_support.protocol import RaftH11Protocol
from rafthttp.http.uvicorn_support.trial import try_protocol

WARNING = "does not work with uvicorn"
TWICE = """
from rafthttp.http import raft_protocol
raft_protocol()
print(raft_protocol().__module__)
"""


def rename(name: str, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Let new processes import a uvicorn in which one name is another."""
    copy = directory / "changed" / "uvicorn"
    shutil.copytree(Path(uvicorn.__file__).parent, copy, ignore=shutil.ignore_patterns("*.pyc"))
    for path in list(copy.rglob("*.py")):
        path.write_text(re.sub(rf"\b{name}\b", f"{name}_2", path.read_text("utf-8")), "utf-8")
        if path.stem == name:
            path.rename(path.with_stem(f"{name}_2"))
    monkeypatch.setenv("PYTHONPATH", str(copy.parent), prepend=os.pathsep)


@pytest.mark.parametrize("protocol", [RaftH11Protocol, RaftHttpToolsProtocol])
def test_the_installed_uvicorn_passes_the_trial_silently(protocol, caplog) -> None:
    caplog.set_level("INFO")
    try_protocol(protocol)
    assert not caplog.records


@pytest.mark.wide
@pytest.mark.parametrize(
    "name",
    [
        "flow_control",
        "cycle",
        "_unset_keepalive_if_required",
        *(
            pytest.param(name, marks=pytest.mark.soak)
            for name in [
                "h11_impl",
                "HttpToolsProtocol",
                "FlowControl",
                "ServerState",
                "app_state",
                "flow",
                "tasks",
                "on_response_complete",
                "response_complete",
                "ws_protocol_class",
                "write_paused",
                "connections",
                "timeout_keep_alive_task",
                "response_started",
                "_transport",
                "read_paused",
                "disconnected",
                "message_event",
            ]
        ),
    ],
)
def test_a_changed_name_gives_plain_uvicorn_and_one_warning(name, tmp_path, monkeypatch) -> None:
    rename(name, tmp_path, monkeypatch)
    result = Program.run(
        [sys.executable, "-c", TWICE], capture_output=True, text=True, timeout=60, check=True
    )
    assert result.stdout.startswith("uvicorn.protocols.")
    (line,) = result.stderr.splitlines()
    assert WARNING in line


@pytest.mark.wide
@pytest.mark.parametrize("name", ["app_state", pytest.param("cycle", marks=pytest.mark.soak)])
def test_the_service_still_forms_its_cluster(name, tmp_path, monkeypatch) -> None:
    rename(name, tmp_path, monkeypatch)
    with serve_cluster(tmp_path, 2) as cluster:
        cluster.start_all()
        for node in cluster.nodes:
            response = httpx.put(f"{node.url}/kv/a", timeout=TIMEOUT_SECONDS, trust_env=False)
            assert response.status_code == 204
            assert node.output().count(WARNING) == 1
