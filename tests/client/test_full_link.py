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
    link.note_failed(transfer, now)
    link.note_ended(transfer, now - 2, now, deadline=now + 8)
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
    with link.sending(SIZE // 2, now, deadline):
        pass
    with pytest.raises(FullLinkError), link.sending(SIZE, now, deadline):
        pass


def test_reads_pause_for_at_most_a_timeout_however_many_are_refused():
    for _ in range(50):
        link = link_after_failure(0, is_answer=True)
        link.refuse(deadline=100)
        assert link.size_bytes_max(TIMEOUT) is None
