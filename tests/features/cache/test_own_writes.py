"""A client's stale reads have its writes, also from a member that has not seen them."""

from harness.servers.typed_nodes import Empty
from rafthttp import Client, Node
from rafthttp.features.cache.feature import CacheFeature
from rafthttp.features.cache.requests import CacheRequests


def test_a_copy_that_lacks_a_write_of_the_client_does_not_answer_for_its_key(monkeypatch):
    with Node(Empty) as node, Client(node) as client:
        client.cache.set("old", 1)
        client.cache.set("new", 1)
        history, behind = node._typed.fsm.history, []

        def answer_stale(_, get):
            behind.extend(get.keys)

        monkeypatch.setattr(CacheFeature, "answer_stale", answer_stale)
        client.internals.own_writes._answered.note(
            history.index + 1, ["new"]
        )  # as from another member
        assert [client.cache.get(key, stale=True) for key in ("old", "new")] == [1, 1]
        assert behind == ["old"]


def test_a_write_tells_its_index_only_to_a_client_that_asks():
    with Node(Empty) as node, Client(node) as client:
        client.cache.set("key", 1)
        assert (
            client.internals.own_writes._answered.noted(["key"])
            == node._typed.fsm.cluster.cache_index
        )
        as_in_release_0_3 = CacheRequests().store("key", 2, None, True)
        assert as_in_release_0_3.result(client.internals.use_feature(as_in_release_0_3)) is True
