"""Without Unix, commands that would start what cannot run are refused in one line."""

import pytest

from rafthttp.cli import run


@pytest.mark.parametrize(
    ("capability", "words"),
    [
        ("testing.processes.HAS_MEMBER_PROCESS", "dev seats:app --workers 2"),
        ("cli.service.cluster.HAS_UNIX_SIGNALS", "cluster"),
        ("cli.service.serve.HAS_UNIX_SIGNALS", "serve --id n1 --listen 127.0.0.1:1 --in-memory"),
    ],
)
def test_the_refusal_names_wsl(monkeypatch, capsys, capability, words):
    monkeypatch.setattr(f"rafthttp.{capability}", False)
    assert run(words.split()) == 1
    (line,) = capsys.readouterr().err.splitlines()
    assert "cannot run on Windows. Use WSL" in line
