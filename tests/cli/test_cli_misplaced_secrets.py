"""No output repeats a secret in a wrong setting for addresses, URLs, secrets or their files.

Each part of each secret has `MARK`, and nothing else has it.
"""

import asyncio
import itertools
import logging
import os
import socket
import traceback

import pytest

from harness.servers.ports import free_ports
from harness.servers.processes import run_cli
from rafthttp import Client, Node, RaftHttpError
from rafthttp.cli import run
from rafthttp.cli.table import COMMANDS, parser_of
from rafthttp.contrib.options import parse_connection, read_settings
from rafthttp.contrib.start_checks import check_addresses
from rafthttp.http import TLSFiles, Tokens, allow_cidrs, read_secrets
from rafthttp.kv.client import KVClient
from rafthttp.member.settings import NodeSettings

MARK = "zqx"
BARE_SECRETS = [
    MARK * 22,  # as long as one from `rafthttp secret`
    f"{MARK}+{MARK}/{MARK}=",
    f"~{MARK}",
    f"{MARK}:{MARK}",
    f"{MARK} {MARK}, {MARK}!",
    f"[{MARK}]:1",
    f"{MARK}\N{ACCOUNT OF}:1",  # `urlsplit` quotes a host with this character
    "-----BEGIN PRIVATE KEY-----\n" + f"{MARK * 21}\n" * 30 + "-----END PRIVATE KEY-----\n",
]
WRONG_OPTIONS = [
    f"rafthttp://127.0.0.1:1?{option}{MARK}" for option in ("", "tls=", "timeout=", "path=")
]
URLS = [
    form.format(scheme=scheme, password=f"{MARK}{separator}{MARK}")
    for form in (
        "{scheme}me:{password}@127.0.0.1:1",
        "{scheme}:{password}@localhost/0",
        "{scheme}127.0.0.1:2,{scheme}me:{password}@127.0.0.1:1",
        "{scheme}127.0.0.1:1?password={password}",
    )
    for scheme in ("", "http://", "rafthttp://", "redis://", "amqp://")
    for separator in ("", *",;@/#? []=&:'\"%\n", " #", "?a=")
]

FLAGS = {
    *("--url", "--members", "--address", "--advertise", "--listen", "--allow"),
    *("--secret-file", "--token-file", "--tls-ca", "--tls-cert", "--tls-key"),
}
# These would start processes, if all their options are accepted.
ONLY_PARSED = ("member", "worker", "dev", "serve", "cluster")


@pytest.fixture(autouse=True)
def without_network(monkeypatch, tmp_path, caplog):
    """Fail each look-up and connection, because some of the values are valid URLs."""

    def refuse(*_, **__):
        raise PermissionError(13, "this test has no network")

    monkeypatch.setattr(socket, "getaddrinfo", refuse)
    monkeypatch.setattr(socket.socket, "connect", refuse)
    monkeypatch.setattr(socket.socket, "connect_ex", refuse)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    caplog.set_level(logging.DEBUG)


def read_variable(name):
    def read(value):
        settings = NodeSettings().with_environment({name: value})
        return settings.secret_file and read_secrets(settings.secret_file)

    return read


def read_adapter_url(url):
    settings = read_settings("CACHES", url, {})
    check_addresses(parse_connection(settings.members, settings.connection))


def get_key(url):
    async def get():
        async with KVClient(url, timeout=0.001) as client:
            await client.get("key")

    asyncio.run(get())


READERS = {
    "members": lambda value: Node(members=value),
    "members, split by the user": lambda value: Node(members=value.split(",")),
    "members as bytes": lambda value: Node(members=[value.encode()]),
    "address": lambda value: Node(address=value),
    "trust": lambda value: Node(trust=[value]),
    "networks": lambda value: allow_cidrs([value]),
    "client": lambda value: Client(value).internals.settings.find_members(),
    "key_file": lambda value: Client("a:1", key_file=value).internals.settings.find_key_file(),
    "adapter": read_adapter_url,
    "key-value client": get_key,
    "secret file": read_secrets,
    "token file": Tokens.read,
    "certificate": lambda value: TLSFiles(cert=value, key=value),
    "key": lambda value: TLSFiles(cert=__file__, key=value),
    "authority": lambda value: TLSFiles(ca=value),
    **{
        name: read_variable(f"RAFTHTTP_{name}")
        for name in ("MEMBERS", "ADDRESS", "TRUST", "SECRET_FILE", "TLS_CA")
    },
}


@pytest.mark.parametrize("step", [40, pytest.param(1, marks=pytest.mark.wide)])
@pytest.mark.slow
@pytest.mark.parametrize("reader", READERS)
def test_no_traceback_or_log_line_repeats_a_secret(reader, step, caplog):
    for value in BARE_SECRETS + WRONG_OPTIONS + URLS[::step]:
        with pytest.raises((RaftHttpError, ValueError)) as raised:
            READERS[reader](value)
        # This text also has the chained exceptions.
        report = "".join(traceback.format_exception(raised.value, limit=0))
        assert MARK not in report + caplog.text, value


def misplacements(command, values):
    """Yield arguments and variables, with the next value at each such setting of a command."""
    settings = parser_of(command)._settings.values()
    names = ["1" for setting in settings if not setting.name.startswith("-")]
    flags = ["--timeout=1ms"] if any(setting.name == "--timeout" for setting in settings) else []
    flags += [f"{setting.name}=127.0.0.1:1" for setting in settings if setting.required]
    yield [*names, *flags, "--", next(values)], {}  # as after a space that lacks quotes
    for setting in settings:
        if setting.name in FLAGS:
            others = [flag for flag in flags if not flag.startswith(f"{setting.name}=")]
            yield [*names, *others, f"{setting.name}={next(values)}"], {}
            if setting.variable:
                yield [*names, *others], {setting.variable: next(values)}


@pytest.mark.parametrize("rounds", [1, pytest.param(12, marks=pytest.mark.wide)])
@pytest.mark.slow
@pytest.mark.parametrize("command", COMMANDS)
def test_no_command_repeats_a_secret(command, rounds, monkeypatch, capsys, caplog):
    if command in ONLY_PARSED:
        monkeypatch.setattr("rafthttp.cli._run_command", lambda _: 0)
    values = itertools.cycle(BARE_SECRETS + WRONG_OPTIONS + URLS[len(command) :: 23])
    codes = []
    for _ in range(rounds):
        for arguments, variables in misplacements(command, values):
            with monkeypatch.context() as patch:
                for name, value in variables.items():
                    patch.setenv(name, value)
                codes.append(run([*command.split(), *arguments]))
            assert MARK not in "".join(capsys.readouterr()) + caplog.text, (arguments, variables)
    assert any(codes)


@pytest.mark.slow
@pytest.mark.parametrize("start", ["{}", "snapshot {}", "member {}", "-u{} status", "status -u{}"])
def test_a_url_in_place_of_a_command_or_an_argument_is_not_repeated(start, capsys):
    for url in URLS[::7]:
        if "://" in url:
            assert run([word.format(url) for word in start.split()]) != 0
            assert MARK not in "".join(capsys.readouterr()), url


@pytest.mark.wide
@pytest.mark.parametrize("command", ["member", "serve --id n1"])
@pytest.mark.parametrize(
    "flag", ["--members", "--advertise", "--allow", "--secret-file", "--token-file", "--tls-ca"]
)
def test_no_process_of_a_server_repeats_a_secret(command, flag, tmp_path):
    words = [*command.split(), "--data-dir", str(tmp_path / "data"), flag, URLS[22]]
    listen = f"--listen=127.0.0.1:{free_ports(1)[0]}"
    result = run_cli(*words, listen, timeout=30)
    assert result.returncode != 0
    assert flag in result.stderr
    assert MARK not in result.stdout + result.stderr


@pytest.mark.parametrize("as_path", [str, os.path.abspath])
def test_a_missing_file_is_named_by_its_setting(as_path):
    with pytest.raises(RaftHttpError, match=r"RAFTHTTP_SECRET_FILE\): No such file.* is the path"):
        read_secrets(as_path("missing"))


def test_a_file_that_exists_is_named_by_its_path(tmp_path):
    (tmp_path / "secret").touch()
    with pytest.raises(RaftHttpError, match=f"{tmp_path / 'secret'} is empty"):
        read_secrets(tmp_path / "secret")
