"""A drain calls a run lost only if its process was lost."""

import pytest

from harness.queues.queue_copy import QueueCopy
from rafthttp.features.cluster_state import ClusterState


@pytest.mark.parametrize("event", ["retry", "dead"])
def test_a_task_that_fails_by_itself_is_not_lost(event):
    copy = QueueCopy()
    copy.put(b"body", "task/mail")
    copy.start("a", 1, ["task/mail"])
    copy.run(ClusterState.begin_drain)
    copy.update("a", wish=({}, 0))
    copy.end("a", event, error="ValueError: no such user")
    assert copy.state.seen_runs.list_lost() == []


def test_a_copy_that_nobody_has_asked_names_a_run_that_was_lost_in_this_drain_only():
    copy = QueueCopy()
    copy.put(b"body", "task/mail")
    copy.start("a", 1, ["task/mail"])
    index = copy.run(ClusterState.begin_drain)
    copy.lose("a")
    (lost,) = copy.state.seen_runs.list_lost()
    assert lost.startswith("the task mail (message 1) on ")
    copy.run(ClusterState.end_drain, index)
    copy.run(ClusterState.begin_drain)
    assert copy.state.seen_runs.list_lost() == []
