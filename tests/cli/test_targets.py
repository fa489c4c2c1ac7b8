"""Every `--url` takes the URL that `member` prints, also as it stands in settings."""

import pytest

from rafthttp import cli
from rafthttp.cli.output import CommandFailedError, ExitCode
from rafthttp.cli.service.kv import _http_urls
from rafthttp.cli.targets import parse_targets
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
        ("rafthttp://guest@a/x/y", ["http://a:80/raft"]),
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
        ("rafthttp://a:1?ssl=true", "would encrypt nothing"),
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
