"""The row of a vanished host has each system in its column, and its host answers no packet."""

import socket

import pytest

from bench.figures import failover, vanished_host
from bench.peers.base import MissingPeerError


def test_the_row_joins_the_table_of_failovers_and_compares_with_etcd():
    times_ms = {"ours": [300, 400, 900], "Go": [2500], "etcd": [1000]}
    figure = vanished_host.make_figure(times_ms, [])
    row = ["the leader's host vanished", "400", "900", "2,500", "1,000"]
    assert figure.table == [failover.HEADS, row]
    assert (figure.lines[-1].measured, figure.lines[-1].met) == ("2.5", False)


def test_a_system_that_is_not_installed_leaves_its_column_empty():
    figure = vanished_host.make_figure({"ours": [400], "Go": [2500]}, ["etcd"])
    assert figure.table[1][3:] == ["2,500", ""]
    assert "Not measured: etcd." in figure.markdown()


def test_without_nft_the_report_names_its_package(monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(MissingPeerError, match="nftables"):
        vanished_host.measure(True, tmp_path)


@pytest.mark.slow
def test_a_vanished_port_neither_accepts_nor_refuses_until_it_is_back():
    if reason := vanished_host.missing_firewall():
        pytest.skip(reason)
    with vanished_host.own_network(), socket.create_server(("127.0.0.1", 0)) as server:
        address = server.getsockname()
        vanished_host.drop_packets([address[1]])
        with pytest.raises(TimeoutError):
            socket.create_connection(address, 0.1)
        vanished_host.pass_packets()
        socket.create_connection(address, 10).close()
