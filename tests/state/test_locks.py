"""The rules by which every copy of the state keeps the claims for locks."""

from rafthttp.state.locks import Locks


def test_only_the_newest_withdrawn_requests_are_kept() -> None:
    locks = Locks()
    for number in range(10_001):
        locks.withdraw("a", str(number))
    assert [locks.acquire("a", "client", request, 10.0)[1] for request in "10"] == [False, True]
