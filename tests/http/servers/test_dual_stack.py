"""Which second socket `--dual-stack` opens. `tests/process/operators` has real ones."""

import errno
import socket
from unittest.mock import Mock

import pytest

from rafthttp.http.servers.dual_stack import listen_in_other_family


def open_second(monkeypatch, host, error=None):
    create_server = Mock(side_effect=error)
    monkeypatch.setattr(socket, "create_server", create_server)
    opened = listen_in_other_family(Mock(getsockname=lambda: (host, 8101)), 5)
    return [
        (call.args[0], call.kwargs["family"]) for call in create_server.call_args_list if opened
    ]


@pytest.mark.parametrize(
    ("host", "expected"),
    [
        ("0.0.0.0", [(("::", 8101), socket.AF_INET6)]),
        ("::", [(("0.0.0.0", 8101), socket.AF_INET)]),
        ("127.0.0.1", []),
        ("::1", []),
    ],
)
def test_only_a_wildcard_gets_the_other_family(monkeypatch, host, expected):
    assert open_second(monkeypatch, host) == expected


def test_a_machine_without_ipv6_is_no_error_but_a_port_in_use_is(monkeypatch):
    assert open_second(monkeypatch, "0.0.0.0", OSError(errno.EAFNOSUPPORT, "no IPv6")) == []
    with pytest.raises(OSError, match="in use"):
        open_second(monkeypatch, "0.0.0.0", OSError(errno.EADDRINUSE, "in use"))
