"""The rules by which every copy of the state lets runs of jobs begin."""

from rafthttp import Log
from rafthttp.raft.types import LogType
from rafthttp.state.runs import Runs

YEAR_MS = 365 * 24 * 3600 * 1000


def test_a_run_begins_once_although_leaders_with_different_dates_take_turns() -> None:
    locks = Runs()
    fence, _ = locks.acquire("report", "n1", "request", 10.0)

    def begin(due: int) -> object:
        log = Log(1, 1, LogType.COMMAND, b"", appended_at_ns=due * 1_000_000)
        return locks._run(log, lambda: locks.begin("report", fence, due, again=False), ())

    begin(1)
    right, wrong = 50 * YEAR_MS, 51 * YEAR_MS
    assert [begin(right), begin(wrong)] == ["begun", "begun"]
    assert [begin(right), begin(wrong)] == ["done", "done"]
    assert begin(right + 1000) == "begun"
