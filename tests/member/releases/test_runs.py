"""A drain calls a run lost only if its process was lost."""

import pytest

from harness.queues.queue_copy import QueueCopy
from rafthttp.member.releases.runs import SeenRuns


@pytest.mark.parametrize("event", ["retry", "dead"])
def test_a_task_that_fails_by_itself_is_not_lost(event):
    copy = QueueCopy()
    copy.put(b"body", "task/mail")
    copy.start("a", 1, ["task/mail"])
    seen = SeenRuns(copy.index)
    seen.note(copy.state)
    copy.update("a", wish=({}, 0))
    copy.end("a", event, error="ValueError: no such user")
    assert seen.list_lost(copy.state) == []
