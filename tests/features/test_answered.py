"""The table of what a host has answered."""

import pytest

from rafthttp import OverloadedError
from rafthttp.features import answered
from rafthttp.features.answered import Answered

A, B = ["a"], ["b"]


def test_each_process_sees_the_highest_index_of_all_also_of_one_that_has_ended():
    member, one, other = Answered(), Answered(), Answered()
    member.note(3)
    with member.lend_column() as first, member.lend_column() as second:
        one.join(*first)
        other.join(*second)
        assert (one.allows(2, B), one.allows(3, B)) == (False, True)
        one.note(7, A)
        one.note(5, A)
        other.note(6, A)
        for view in (member, one, other):
            assert (view.allows(6, A), view.allows(7, A), view.allows(3, B)) == (False, True, True)
    later = Answered()
    with member.lend_column() as again:
        later.join(*again)
        assert (later.allows(6, A), later.allows(7, A)) == (False, True)


def test_a_worker_doubts_its_copy_with_the_next_member():
    worker = Answered()
    for is_first in (True, False):
        with Answered().lend_column() as column:
            worker.join(*column)
        assert worker.allows(1, A) == is_first


def test_no_two_workers_get_one_column(monkeypatch):
    monkeypatch.setattr(answered, "_COLUMNS_MAX", 2)
    member = Answered()
    with member.lend_column(), pytest.raises(OverloadedError), member.lend_column():
        pass
