"""A client that has found its link full returns to normal once the link is free."""

import time

import pytest

from rafthttp.client.full_link import FullLink, FullLinkError
from rafthttp.http.outgoing.attempt_limit import SlowTransfer

SIZE = 1 << 20
TIMEOUT = 10


def link_after_failure(now, *, is_answer):
    link = FullLink(TIMEOUT)
    transfer = SlowTransfer(is_answer, SIZE, seconds=60)
    link.note_failed(transfer, now, deadline=now + 8)
    return link


def test_a_quick_write_lets_large_writes_overlap_again():
    now = time.monotonic()
    link = link_after_failure(now - 31, is_answer=False)  # any pause is over
    with (
        link.sending(SIZE, now, now + TIMEOUT),
        pytest.raises(FullLinkError),
        link.sending(SIZE, now, now + TIMEOUT),
    ):
        pass
    assert not link.is_suspected(now)


def test_a_suspected_link_takes_a_large_write_only_with_most_of_its_timeout_left():
    now = time.monotonic()
    link = link_after_failure(now - 31, is_answer=False)  # any pause is over
    deadline = now + 0.7 * TIMEOUT
    with link.sending(SIZE // 7, now, deadline):
        pass
    with pytest.raises(FullLinkError), link.sending(SIZE, now, deadline):
        pass


def test_reads_pause_for_at_most_a_timeout_however_many_are_refused():
    for _ in range(50):
        link = link_after_failure(0, is_answer=True)
        link.refuse(deadline=100)
        assert link.size_bytes_max(TIMEOUT) is None


def test_a_client_alone_on_a_slow_link_is_refused_nothing_that_fits(monkeypatch):
    monkeypatch.setattr("random.uniform", lambda _, longest: longest)
    link = FullLink(TIMEOUT)
    link.note_failed(SlowTransfer(True, 1_200_000, seconds=12), 0, deadline=8)
    assert 900_000 < link.size_bytes_max(1) < 1_000_000  # 100 kB a second
    link.note_served(SlowTransfer(True, 900_000, seconds=9), 20, 29, deadline=30)
    assert link.size_bytes_max(29.5) is None
    link.note_served(SlowTransfer(True, 1_200_000, seconds=6), 30, 36, deadline=40)
    assert link.size_bytes_max(36.5) is not None, "it is faster, so others must have paused"


def test_a_transfer_that_fails_at_its_deadline_still_begins_a_pause(monkeypatch):
    monkeypatch.setattr("random.uniform", max)
    link = FullLink(TIMEOUT)
    link.note_failed(SlowTransfer(True, SIZE, seconds=11), now=TIMEOUT, deadline=TIMEOUT)
    assert link.size_bytes_max(TIMEOUT + 1) < SIZE
    assert link.size_bytes_max(2 * TIMEOUT) is None
