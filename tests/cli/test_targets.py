"""Every `--url` takes the URL that `member` prints, also as it stands in settings."""

import socket

import pytest

from rafthttp import Client, ConfigError, cli
from rafthttp.cli.output import CommandFailedError, ExitCode
from rafthttp.cli.service.kv import _http_urls, _urls
from rafthttp.cli.table import parser_of
from rafthttp.cli.targets import parse_targets, read_targets
from rafthttp.http import TLSFiles

BOTH = ["http://a:1/raft", "http://b:2/raft"]


@pytest.mark.parametrize(
    ("text", "endpoints"),
    [
        ("rafthttp://a:1,b:2", BOTH),
        (' "RAFTHTTP://a:1, b:2/shop?stale=true&call_timeout=1"\r\n', BOTH),
        ("rafthttp://a:1/0;rafthttp://b:2/0", BOTH),
        ("async+rafthttp://a:1,b:2,a:1", BOTH),
        ("http://a:1,b:2", BOTH),
        ("rafthttp:///shop", BOTH),
        ("rafthttp://[::1]:1/shop?tls=true&path=%2Fapp%2Fpeers", ["https://[::1]:1/app/peers"]),
        ("https://a/app/", ["https://a:443/app/raft"]),
        ("rafthttp://a:1/0?ssl_cert_reqs=required&tls=true", ["https://a:1/raft"]),
        ("rafthttp://a:1/0?ssl=false", ["http://a:1/raft"]),
        ("a:1 # ?tls=true", ["http://a:1/raft"]),
        ("http://a:1 # rafthttp://b:2", ["http://a:1/raft"]),
    ],
)
def test_a_url_names_its_endpoints(text, endpoints, monkeypatch):
    monkeypatch.setenv("RAFTHTTP_MEMBERS", "a:1,b:2")
    targets = parse_targets(text, None)
    assert [str(target.url._replace(path=target.path)) for target in targets] == endpoints
    assert (targets[0].tls is not None) == endpoints[0].startswith("https")


def test_flags_come_before_the_options_of_a_url():
    tls = TLSFiles()
    (target,) = parse_targets("rafthttp://a:1?tls=true&path=/other", tls, "/raft")
    assert target.tls is tls
    assert target.path == "/raft"


def test_the_routes_of_the_service_lie_beside_the_endpoint():
    urls = _http_urls("rafthttp://a:1,b:2/shop?path=/app/raft", None)
    assert urls == ["http://a:1/app", "http://b:2/app"]


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("", "it is empty"),
        ("rafthttp://", "RAFTHTTP_MEMBERS is not set"),
        ("rafthttp://a:1,b", "entry 2 is not HOST:PORT"),
        ("a:1 stray", "entry 2 is not HOST:PORT"),
        ("rafthttp://:hunter2@a:1,b:2", "a password"),
        ("rafthttp://a:1?tls=perhaps", "option tls is <hidden>; it must be one of"),
        ("rafthttp://:hunter2@a:1", "a password"),
        ("rafthttp://a/0", "entry 1 is not HOST:PORT"),
        ("rafthttp://a:1/x/y", "where APP has"),
        ("rafthttp://a:1/0;rafthttp://b:2/1", "several applications"),
        ("rafthttp://a:1/0;rafthttp://me:hunter2@b:2/0", "a password"),
        ("rafthttp://a:1/0;redis://b:2/0", "still that of Redis"),
        ("rafthttp+memory://a:1", "a storage for tests"),
        ("https://a:1,http://b:2", "the same scheme"),
    ],
)
def test_a_wrong_url_is_refused_with_its_cause(text, says):
    with pytest.raises(CommandFailedError, match=says) as raised:
        parse_targets(text, None)
    assert raised.value.code == ExitCode.USAGE
    assert "hunter2" not in str(raised.value)


@pytest.mark.parametrize("line", ["leave", "snapshot", "repair --from n1", "backup file --stale"])
@pytest.mark.parametrize(
    "url", ["rafthttp://a:1,b:2/shop", "rafthttp://a:1/shop;rafthttp://b:2/shop"]
)
def test_a_command_for_one_member_picks_none_of_several(line, url, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("rafthttp.cli.asking.dial_tcp", lambda: pytest.fail("it has picked one"))
    assert cli.run([*line.split(), "--url", url]) == ExitCode.USAGE
    assert "Give --url with only one of a:1, b:2" in capsys.readouterr().err
    assert not list(tmp_path.iterdir())


def test_a_clusters_url_in_a_comment_does_not_count_for_the_service():
    assert _urls("http://a:1,http://b:2 # rafthttp://c:3", "--url") == ["http://a:1", "http://b:2"]


def test_a_key_file_in_the_home_of_an_unknown_user_is_left_out(monkeypatch, capsys):
    def refuse(addresses, key_file, **options):
        raise CommandFailedError(f"asked {addresses} with {key_file}")

    monkeypatch.setattr("rafthttp.cli.clients.Client", refuse)
    cli.run(["queue", "list", "--url", "rafthttp://a:1?key_file=~no-such-user/key"])
    assert "asked ['a:1'] with None" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("redis://a:1/0?password=hunter2", "still that of Redis"),
        ("a:1,password=hunter2,ssl=True", "entry 2 is not HOST:PORT"),
        ("a:1,password=x@hunter2", "entry 2 is not HOST:PORT"),
        ("amqp://a:1?auth=hunter2", "is not HOST:PORT"),
        ("amqp://me:hunter2?hunter2@a:1", "is not HOST:PORT"),
        pytest.param(f"rafthttp://a:1?path={'^' * 200}hunter2", "must start", id="a long path"),
    ],
)
def test_a_refusal_shows_no_password(text, says):
    with pytest.raises(CommandFailedError, match=says) as raised:
        parse_targets(text, None)
    assert "hunter2" not in str(raised.value)


def test_the_service_recognizes_the_url_of_redis(capsys):
    assert cli.run(["kv", "get", "key", "--url", "redis://127.0.0.1:1/0?password=hunter2"]) != 0
    assert "still that of Redis" in capsys.readouterr().err


@pytest.mark.parametrize(
    "rest",
    [
        ":p@hunter2/hunter2@a:80/0",
        ":p@hunter2/R,hunter2@a/0",
        "default:123/hunter2@a:80",
        "default:123?hunter2@a:80",
        "me:hunter2@a:80/0,me:hunter2@b:2/0",
        "a:1/0?password=hunter2",
        "a:1/my shop",
        "a:1/0 rafthttp://b/0",
        "a:1?stale=perhaps",
    ],
)
def test_a_url_that_a_client_refuses_is_refused_for_the_same_reason(rest):
    url = f"rafthttp://{rest}"
    with pytest.raises(ConfigError) as of_client:
        Client(url)
    with pytest.raises(CommandFailedError) as of_command:
        parse_targets(url, None)
    assert str(of_command.value).endswith(str(of_client.value))
    assert "hunter2" not in str(of_command.value)


@pytest.mark.parametrize("line", ["queue list", "kv get key"])
@pytest.mark.parametrize("is_variable", [False, True])
@pytest.mark.parametrize(
    ("url", "says"),
    [
        ("rafthttp://{}/0?ssl=true", "ssl would encrypt nothing; replace it with the option tls"),
        ("rafthttp://{}?SSL_cert_reqs=required", "ssl_cert_reqs would encrypt nothing"),
        ("rafthttp://{}?tls", "option 1 is not NAME=VALUE"),
        ("rafthttp://{}?tls=true&tls=false", "keep only one"),
        ("rafthttp://{0}?tls=true;rafthttp://{0}?tls=false", "keep only one"),
        ("rafthttp://?tls=true", "RAFTHTTP_MEMBERS has http://"),
        ("{}?tls=true", "for TLS, write https://HOST:PORT"),
        ("http://me:hunter2@{}/app?ssl=true&password=hunter2", "for TLS, write https://HOST:PORT"),
    ],
)
def test_no_command_connects_in_plain_text_if_the_url_asks_for_encryption(
    line, is_variable, url, says, monkeypatch, capsys
):
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.setblocking(False)
        address = f"127.0.0.1:{server.getsockname()[1]}"
        url = url.format(address)
        monkeypatch.setenv("RAFTHTTP_MEMBERS", f"http://{address}")
        if is_variable:
            monkeypatch.setenv("RAFTHTTP_URL", url)
        flags = [] if is_variable else ["--url", url]
        assert cli.run([*line.split(), *flags, "--timeout", "0.1"]) == ExitCode.USAGE
        with pytest.raises(BlockingIOError):
            server.accept()
    refusal = capsys.readouterr().err
    assert says in refusal
    assert "hunter2" not in refusal


@pytest.mark.parametrize(
    ("url", "path", "warns"),
    [("http://a:1/raft", None, True), ("http://a:1/raft", "/raft", False), ("a:1/x", None, False)],
)
def test_the_endpoint_in_place_of_a_prefix_gets_a_warning(url, path, warns, capsys):
    flags = [] if path is None else ["--path", path]
    read_targets(parser_of("snapshot").read(["--url", url, *flags]))
    assert ("remove /raft from the URL" in capsys.readouterr().err) is warns
