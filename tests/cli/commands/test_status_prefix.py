"""`status` does not ask the application that shares a proxy with its member."""

from unittest.mock import Mock

import pytest

from rafthttp import cli
from rafthttp.admin.access import error_response
from rafthttp.cli.commands import status


@pytest.mark.parametrize(
    ("answer", "prefixes"),
    [
        ((401, error_response(401, "a token is needed").body), ["/app"]),
        ((403, error_response(403, "not this address").body), ["/app"]),
        ((502, b"Bad Gateway"), ["/app"]),
        ((404, b"Not Found"), ["/app", ""]),
        ((403, b"the application's own login"), ["/app", ""]),
    ],
)
def test_a_shorter_prefix_is_tried_only_if_no_member_is_there(monkeypatch, answer, prefixes):
    get_servers = Mock(return_value=answer)
    overview = {"asked": "n1", "leader": "n1", "healthy": True}
    monkeypatch.setattr(status, "_get_servers", get_servers)
    monkeypatch.setattr(status, "administer", Mock(return_value=overview))
    assert cli.run(["status", "--json", "--url", "rafthttp://proxy:80?path=/app/raft"]) == 0
    assert [call.args[2] for call in get_servers.call_args_list] == prefixes
