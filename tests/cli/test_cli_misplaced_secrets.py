"""No error repeats a secret that was given for a variable, a flag or an argument."""

import base64
import os
import random
import re
import socket
import traceback
from pathlib import Path

import pytest

import rafthttp
from rafthttp import Client, ConfigError
from rafthttp.cli import run
from rafthttp.cli.table import COMMANDS, parser_of
from rafthttp.http import TLSFiles, Tokens, read_secrets
from rafthttp.member.settings import NodeSettings

BYTES = random.Random(1).randbytes(138)
BODY = base64.b64encode(BYTES).decode()
PEM_LINES = "\n".join(re.findall(".{1,64}", BODY))
SECRETS = {
    "own": BYTES[:32].hex(),
    "base64": base64.b64encode(BYTES[:32]).decode(),
    "urlsafe": base64.urlsafe_b64encode(BYTES[32:64]).decode().rstrip("="),
    "pem": f"-----BEGIN PRIVATE KEY-----\n{PEM_LINES}\n-----END PRIVATE KEY-----\n",
}
# These would start processes or ask a question, if all their options are accepted.
ONLY_PARSED = ("member", "worker", "dev", "serve", "cluster")
each_secret = pytest.mark.parametrize("secret", SECRETS.values(), ids=SECRETS)


def repeats(text, secret):
    """Return whether a text has 16 characters of a secret, in any letter case."""
    pieces = re.findall(r"(?=([\w+/]{16}))", secret.lower())
    return any(piece in text.lower() for piece in pieces)


@pytest.fixture(autouse=True)
def without_network(monkeypatch, tmp_path):
    """Fail each look-up and connection: a secret may be taken for a host's name."""

    def refuse(*_, **__):
        raise PermissionError(13, "this test has no network")

    monkeypatch.setattr(socket, "getaddrinfo", refuse)
    monkeypatch.setattr(socket.socket, "connect", refuse)
    monkeypatch.setattr(socket.socket, "connect_ex", refuse)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)


def misplacements(command, secret):
    """Yield arguments and variables, with the secret at each place that the command has."""
    settings = parser_of(command)._settings.values()
    positional = [setting for setting in settings if not setting.name.startswith("-")]
    names = ["a"] * len(positional)
    flags = ["--timeout=1ms"] if any(setting.name == "--timeout" for setting in settings) else []
    flags += [f"{setting.name}=127.0.0.1:1" for setting in settings if setting.required]
    for index in range(len(names) + 1):
        yield [*flags, *names[:index], secret, *names[index + 1 :]], {}
    for setting in settings:
        if setting not in positional:
            yield [*names, *flags, f"{setting.name}={secret}"], {}
        if setting.variable:
            others = [flag for flag in flags if not flag.startswith(f"{setting.name}=")]
            yield [*names, *others], {setting.variable: secret}


@pytest.mark.slow
@each_secret
@pytest.mark.parametrize("command", COMMANDS)
def test_no_command_repeats_a_secret_in_an_error(command, secret, monkeypatch, capsys):
    if command in ONLY_PARSED:
        monkeypatch.setattr("rafthttp.cli._run_command", lambda _: 0)
    errors = []
    for arguments, variables in misplacements(command, secret):
        with monkeypatch.context() as patch:
            for name, value in variables.items():
                patch.setenv(name, value)
            code = run([*command.split(), *arguments])
        printed = capsys.readouterr()
        if code:
            errors.append(printed.err)
    assert errors
    assert [error for error in errors if repeats(error, secret)] == []


def load_settings(name, value):
    settings = NodeSettings().with_environment({name: value})
    return settings.secret_file and read_secrets(settings.secret_file)


@each_secret
def test_no_traceback_of_a_setting_repeats_a_secret(secret):
    source = "".join(
        path.read_text("utf-8") for path in Path(rafthttp.__file__).parent.rglob("*.py")
    )
    variables = sorted(set(re.findall(r"RAFTHTTP_[A-Z_]+", source)))
    calls = [lambda name=name: load_settings(name, secret) for name in variables] + [
        lambda: Tokens.read(secret),
        lambda: Tokens.read(f"ann:{secret}"),
        lambda: TLSFiles(cert=secret, key=secret),
        lambda: Client(secret),
        lambda: Client(["127.0.0.1:1"], timeout=secret),
    ]
    reports = []
    for call in calls:
        try:
            call()
        except ConfigError as error:
            reports.append("".join(traceback.format_exception(error)))
    assert len(reports) >= 10
    assert [report for report in reports if repeats(report, secret)] == []


@pytest.mark.parametrize("as_path", [str, os.path.abspath])
def test_a_passphrase_in_place_of_its_file_is_hidden_and_a_path_is_asked_for(as_path):
    with pytest.raises(ConfigError, match="give the path of that file") as caught:
        read_secrets(as_path("correct horse battery staple, and more"))
    assert "horse" not in str(caught.value)


@pytest.mark.parametrize(
    "path",
    [
        "secret",
        "the-members-of-the-shop-in-production.secret",
        "/run/secrets/rafthttp/production/members_secret",
        "/Users/Bob/Documents/MyShop/Keys/Prod",
        f"/var/lib/docker/volumes/{'0f' * 32}/_data/secret",
        "/var/lib/kubelet/pods/0b5e6c1a-7d7e-4a53-9f0c-2f1d6a9be111/secret",
    ],
)
def test_an_ordinary_path_is_shown(path, capsys):
    assert run(["status", "--secret-file", path])
    assert path in capsys.readouterr().err
