"""A client stays if old names may explain every stranger, and never moves to a rival."""

import pytest

from rafthttp.client import cluster_change
from rafthttp.client.cluster_change import OLD_NAME_SECONDS, find_rivals, seconds_to_stay
from rafthttp.http.cluster_view import ClusterView

NAME = "db.example"
IP = "192.0.2.1"


@pytest.mark.parametrize(
    ("stranger_hosts", "stays"),
    [([NAME], True), ([NAME, NAME], True), ([IP], False), ([NAME, IP], False), ([IP, NAME], False)],
)
async def test_one_stranger_at_an_ip_address_proves_the_change(monkeypatch, stranger_hosts, stays):
    async def is_remote_name(host):
        return host == NAME

    monkeypatch.setattr(cluster_change, "is_remote_name", is_remote_name)
    seconds = await seconds_to_stay([], stranger_hosts, is_any_silent=True, waited=1)
    assert seconds == (OLD_NAME_SECONDS - 1 if stays else 0)


def test_either_side_can_tell_a_client_of_a_rival():
    stopped = ClusterView("own", 30, rivals=("newcomer",))
    assert find_rivals("own", [stopped, ClusterView("newcomer", 0)]) == {"newcomer"}
    assert find_rivals("own", [ClusterView("winner", 0, rivals=("own",))]) == {"winner"}
    assert find_rivals("own", [ClusterView("restored", 0, rivals=("third",))]) == set()
