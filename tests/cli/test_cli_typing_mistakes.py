"""A forgotten or misplaced option gets a message that names the mistake."""

import socket

import pytest

from rafthttp.cli import run


@pytest.fixture
def default_url(monkeypatch):
    """Move the default of `--url` to a port at which nothing listens."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        url = f"http://127.0.0.1:{server.getsockname()[1]}"
    monkeypatch.delenv("RAFTHTTP_URL", raising=False)
    for module in ("asking", "commands.members", "service.kv"):
        monkeypatch.setattr(f"rafthttp.cli.{module}.DEFAULT_URL", url)
    return url


@pytest.mark.slow
@pytest.mark.parametrize(
    "command", ["status", "snapshot", "queue list", "kv get a", "release hold"]
)
def test_a_forgotten_url_is_named(command, default_url, capsys):
    arguments = [*command.split(), "--timeout", "1"]
    code = run([*arguments, "--url", default_url])
    assert "default address" not in capsys.readouterr().err
    assert run(arguments) == code != 0
    error = capsys.readouterr().err
    assert "give its URL with --url or RAFTHTTP_URL" in error
    assert "--url http://127.0.0.1:8100" in error
    assert "Start it" not in error


@pytest.mark.parametrize(
    ("line", "says"),
    [
        ("--url URL status", "write --url after the command status"),
        ("queue --url=URL list", "write --url after the command list"),
        ("member --cleanup-dead-servers true", "--cleanup-dead-servers takes no value"),
        ("member --tls-at-proxy False --verbose 1", "--tls-at-proxy takes no value"),
    ],
)
def test_a_misplaced_word_is_named(line, says, capsys):
    assert run(line.split()) == 2
    assert says in capsys.readouterr().err
