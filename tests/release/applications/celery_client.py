"""Uses Celery with a worker of its own: finishes the work of earlier runs, and adds more.

Its argument is the number of earlier runs. The worker takes only the queue of its own run. So each
run leaves a result, a failure, a waiting task and a chord of which one part is done.
"""

import sys

from celery import Celery, chord
from celery.contrib.testing.worker import start_worker

import rafthttp.contrib.celery  # noqa: F401 - registers the URL

TIMEOUT = 60

app = Celery(broker="rafthttp://", backend="rafthttp://", fixups=[])
app.conf.task_acks_late = True


@app.task(name="echo")
def echo(value):
    return value


@app.task(name="fail")
def fail(run):
    raise KeyError(run)


def result_of(run, name):
    return app.AsyncResult(f"{run}-{name}")


def send(run):
    def signature(task, name, *arguments, in_run):
        return task.s(*arguments).set(task_id=f"{run}-{name}", queue=f"run{in_run}")

    parts = [
        signature(echo, "first", "first", in_run=run),
        signature(echo, "second", "second", in_run=run + 1),
    ]
    chord(parts)(signature(echo, "chord", in_run=run + 1))
    signature(echo, "waiting", run, in_run=run + 1).delay()
    signature(echo, "done", {"größe": [run, None]}, in_run=run).delay()
    signature(fail, "failed", run, in_run=run).delay()


def check_results(run):
    assert result_of(run, "first").get(TIMEOUT) == "first"
    assert result_of(run, "done").get(TIMEOUT) == {"größe": [run, None]}
    error = result_of(run, "failed").get(TIMEOUT, propagate=False)
    assert (type(error), error.args) == (KeyError, (run,))


runs = int(sys.argv[1])
with start_worker(app, queues=[f"run{runs}"], perform_ping_check=False, shutdown_timeout=TIMEOUT):
    for run in range(runs):
        check_results(run)
        assert result_of(run, "waiting").get(TIMEOUT) == run
        assert result_of(run, "chord").get(TIMEOUT) == ["first", "second"]
    send(runs)
    check_results(runs)
assert result_of(runs, "waiting").state == result_of(runs, "chord").state == "PENDING"
