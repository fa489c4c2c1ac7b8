"""A client knows how a member on its host may have bound a listed address."""

from harness.waiting import wait_until
from rafthttp.client.local_addresses import LocalAddresses


def test_the_exact_address_comes_before_the_wildcard_of_its_family():
    addresses = LocalAddresses()
    assert addresses.list_hosts("127.0.0.2:1") == ["127.0.0.2", "0.0.0.0"]
    assert addresses.list_hosts("[::1]:1") == ["::1", "::"]


def test_a_name_counts_once_it_has_been_looked_up():
    addresses = LocalAddresses()
    hosts = wait_until(lambda: addresses.list_hosts("localhost:1"))
    assert {"127.0.0.1", "localhost"} <= set(hosts)


def test_an_address_of_another_machine_has_no_member_here(monkeypatch):
    monkeypatch.setattr("socket.socket.connect", lambda *_: None)
    monkeypatch.setattr("socket.socket.getsockname", lambda _: ("192.0.2.1", 40000))
    assert LocalAddresses().list_hosts("192.0.2.2:1") == []
    assert LocalAddresses().list_hosts("192.0.2.1:1") == ["192.0.2.1", "0.0.0.0"]
