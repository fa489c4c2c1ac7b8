"""Stores the states of two tasks in Celery's result back end. Its argument makes their ids new."""

import sys

from celery import Celery

import rafthttp.contrib.celery  # noqa: F401 - registers the URL

# A store that waited for a newer member, instead of using the older calls, would outlast the test.
app = Celery(broker="memory://", backend="rafthttp://", fixups=[])
app.conf.result_backend_transport_options = {"timeout": 3600}
succeeding = app.AsyncResult(f"{sys.argv[1]}-succeeding")
failing = app.AsyncResult(f"{sys.argv[1]}-failing")

for task in (succeeding, failing):
    app.backend.mark_as_started(task.id)
    assert task.state == "STARTED"
app.backend.mark_as_done(succeeding.id, 1)
for task in (succeeding, failing):
    app.backend.mark_as_failure(task.id, KeyError())
assert (succeeding.state, succeeding.result, failing.state) == ("SUCCESS", 1, "FAILURE")
