"""Every `--url` takes the URL that `member` prints, also as it stands in settings."""

import itertools

import pytest

from rafthttp import cli
from rafthttp.cli.output import CommandFailedError, ExitCode
from rafthttp.cli.service.kv import _http_urls, _urls
from rafthttp.cli.targets import parse_targets
from rafthttp.http import Administrator, TLSFiles, new_secret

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
        ("rafthttp://guest@a/x/y", ["http://a:80/raft"]),
        ("rafthttp://a:1?path=peers", ["http://a:1/peers"]),
        ("rafthttp://a:1?tls=&path=", ["http://a:1/raft"]),
        ("rafthttp://a/0 # ?tls=true", ["http://a:80/raft"]),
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
        ("rafthttp://a:1,b", "'b' is not HOST:PORT"),
        ("a:1 stray", "'stray' is not HOST:PORT"),
        ("rafthttp://:hunter2@a:1,b:2", "a password"),
        ("rafthttp://a:1?tls=perhaps", "perhaps"),
        ("rafthttp://:hunter2@a:1?tls=perhaps", "perhaps"),
        ("rafthttp://a:1,b:2?ssl=true", "would encrypt nothing"),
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
def test_a_command_for_one_member_picks_none_of_several(line, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("rafthttp.cli.asking.dial_tcp", lambda: pytest.fail("it has picked one"))
    assert cli.run([*line.split(), "--url", "rafthttp://a:1,b:2/shop"]) == ExitCode.USAGE
    assert "Give --url with only one of a:1, b:2" in capsys.readouterr().err
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("login", ["", "me:hunter2,@@"])
def test_the_first_address_and_three_options_count_whatever_surrounds_them(login, capsys):
    paths = ["", "/0", "/my shop/0"]
    others = ["", "stale=perhaps&", "password=hunter2#,x&", "ssl_cert_reqs=none&"]
    ends = ["", "#part", " # a comment", ";redis://b:2/0", " rafthttp://b/1?tls=false"]
    for path, other, end in itertools.product(paths, others, ends):
        text = f"rafthttp://{login}a:1{path}?{other}path=%2Fpeers&key_file=/my key&TLS=on{end}"
        (target,) = parse_targets(text, None)
        assert (str(target.url), target.path, target.key_file) == (
            "https://a:1",
            "/peers",
            "/my key",
        ), text
        warnings = capsys.readouterr().err
        assert ("only the first, a:1" in warnings) == ("://" in end), text
        assert ("'ssl_cert_reqs' is ignored" in warnings) == ("ssl" in other), text
        assert "hunter2" not in warnings


def test_a_clusters_url_in_a_comment_does_not_count_for_the_service():
    assert _urls("http://a:1,http://b:2 # rafthttp://c:3", "--url") == ["http://a:1", "http://b:2"]


@pytest.fixture
def asked(monkeypatch, tmp_path):
    """The members that a command asks. Each refuses, without a connection."""
    members = []

    async def refuse(_, member, *arguments, **options):
        members.append(member)
        raise CommandFailedError("refused")

    for method in ("overview", "snapshot", "repair", "backup"):
        monkeypatch.setattr(Administrator, method, refuse)
    monkeypatch.setattr("rafthttp.cli.asking.read_secrets", lambda _: [new_secret()])
    monkeypatch.chdir(tmp_path)
    return members


@pytest.mark.parametrize("line", ["leave", "snapshot", "repair --from n1", "backup file --stale"])
def test_a_command_for_one_member_takes_and_names_the_first_of_celerys_list(line, asked, capsys):
    cli.run([*line.split(), "--url", "rafthttp://a:1/shop;rafthttp://b:2/shop"])
    assert asked == ["a:1"]
    assert capsys.readouterr().err.count("uses only the first, a:1") == 1


def test_an_option_of_redis_for_encryption_gets_a_warning(asked, monkeypatch, capsys):
    monkeypatch.setenv("RAFTHTTP_URL", "rafthttp://a:1/0?ssl=true")
    cli.run(["snapshot"])
    assert asked == ["a:1"]
    assert "'ssl' is ignored. The connection is not encrypted" in capsys.readouterr().err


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
        ("a:1,password=hunter2,ssl=True", "'password=...'"),
        ("a:1,password=x@hunter2", "'password=...'"),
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
    "text",
    [
        ":p@SEK/RET@a:80/0",
        ":p@SEK/R,ET@a/0",
        "default:123/RET@a:80",
        "default:123?RET@a:80",
        "me:1/x@a:80/0;rafthttp://me:1/x@b:2/0",
        "me:p@a/0;rafthttp://me:p@b:2/0",
        "me:p@a:80/0,me:p@b:2/0",
        "me:p@a/0?client=me@b:2",
        "me:p@a/0 # me@b:2",
        "a:80/my@shop",
    ],
)
def test_the_host_is_no_part_of_a_password_or_an_option(text):
    (target,) = parse_targets(f"rafthttp://{text}", None)
    assert str(target.url) == "http://a:80"


@pytest.mark.parametrize(
    ("text", "scheme", "warns"),
    [
        ("a:1?tls=true", "http", True),
        ("rafthttp://a:1/0?tls", "http", True),
        ("https://a/0?ssl_cert_reqs=none", "https", True),
        ("rafthttp://a:1?tls=true&tls=false", "http", True),
        ("rafthttp://a:1?tls=false&tls=true", "https", False),
        ("rafthttp://me@a:1?tls=false&tls=true", "https", False),
        ("rafthttp://a:1?tls=false", "http", False),
        ("a:1 # ?tls=true", "http", False),
    ],
)
def test_an_option_for_encryption_counts_or_gets_a_warning(text, scheme, warns, capsys):
    (target,) = parse_targets(text, None)
    assert target.url.scheme == scheme
    assert ("is ignored" in capsys.readouterr().err) == warns
    _http_urls(text, None)
    assert ("is ignored" in capsys.readouterr().err) == warns


@pytest.mark.parametrize(
    ("url", "path", "warns"),
    [("http://a:1/raft", None, True), ("http://a:1/raft", "/raft", False), ("a:1/x", None, False)],
)
def test_the_endpoint_in_place_of_a_prefix_gets_a_warning(url, path, warns, capsys):
    parse_targets(url, None, path)
    assert ("remove /raft from the URL" in capsys.readouterr().err) is warns
