"""Which second socket `--dual-stack` opens. `tests/process/operators` has real ones."""

import errno
import socket
from unittest.mock import Mock

import pytest

from rafthttp.http.servers.dual_stack import listen_in_other_family, listen_where_possible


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


def listen_without_ipv6(monkeypatch, hosts, number, *, is_dual_stack=False):
    """Return the hosts that get a socket, if each attempt with IPv6 fails with this number."""

    def create_server(address, *, family, backlog):
        if family == socket.AF_INET6:
            raise OSError(number, "IPv6 has failed")
        return address[0]

    monkeypatch.setattr(socket, "create_server", create_server)
    families = [socket.AF_INET6 if ":" in host else socket.AF_INET for host in hosts]
    found = [(family, 1, 6, "", (host, 8101)) for family, host in zip(families, hosts, strict=True)]
    return list(listen_where_possible(found, 5, is_dual_stack=is_dual_stack))


@pytest.mark.parametrize("number", [errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL])
def test_without_ipv6_a_host_gets_a_socket_for_each_other_address(monkeypatch, number):
    localhost = ["::1", "127.0.0.1", "127.0.0.1"]
    assert listen_without_ipv6(monkeypatch, localhost, number) == ["127.0.0.1"]
    assert listen_without_ipv6(monkeypatch, ["::"], number, is_dual_stack=True) == ["0.0.0.0"]


@pytest.mark.parametrize(
    ("hosts", "number", "is_dual_stack"),
    [
        (["::1"], errno.EADDRNOTAVAIL, True),
        (["::"], errno.EAFNOSUPPORT, False),
        (["::1", "127.0.0.1"], errno.EADDRINUSE, False),
    ],
)
def test_a_host_without_a_usable_address_or_with_a_port_in_use_is_an_error(
    monkeypatch, hosts, number, is_dual_stack
):
    with pytest.raises(OSError, match="IPv6 has failed"):
        listen_without_ipv6(monkeypatch, hosts, number, is_dual_stack=is_dual_stack)


def test_a_missing_address_is_an_error_if_the_machine_has_its_family(monkeypatch):
    """It may come up later, and a supervisor then starts the member again."""

    def create_server(address, *, family, backlog):
        if address[0] == "fd00::1":
            raise OSError(errno.EADDRNOTAVAIL, "it is not up yet")
        return Mock()

    monkeypatch.setattr(socket, "create_server", create_server)
    found = [
        (socket.AF_INET6, 1, 6, "", ("fd00::1", 1)),
        (socket.AF_INET, 1, 6, "", ("10.0.0.1", 1)),
    ]
    with pytest.raises(OSError, match="not up yet"):
        list(listen_where_possible(found, 5, is_dual_stack=False))
