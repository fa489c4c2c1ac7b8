"""The summary looks at a limited number of calls, but at those of each test."""

import time

from rafthttp import StateMachine, command
from rafthttp.testing.determinism.summary import Summary


class Diary(StateMachine):
    times: list[float]

    @command
    def note(self, at: float | None = None) -> None:
        self.times.append(time.time() if at is None else at)


def test_the_many_right_calls_of_one_test_do_not_hide_the_wrong_call_of_the_next(tmp_path):
    summary = Summary(tmp_path)
    diary = Diary()
    with summary.observing():
        for _ in range(100):
            diary.note(1.0)
    assert summary.find_lines() == []
    with summary.observing():
        diary.note()
    (line,) = summary.find_lines()
    assert "Diary.note uses time.time()" in line
