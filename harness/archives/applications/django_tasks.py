"""Tasks of Django: one that has run, one that has failed, one that waits, and a delayed one."""

from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

from django.core.cache import cache
from django.tasks import task, task_backends

from harness.waiting import wait_until
from rafthttp.contrib.django.tasks_worker import DjangoWorker

HALVES = ("first", "second")


@task
def ship(text):
    if text == "failed":
        raise LookupError("no such address")
    return {"shipped": text}


def work(queue, result_ids):
    """Run a worker until these tasks have ended."""

    def have_ended():
        return all(ship.get_result(result_id).is_finished for result_id in result_ids)

    worker = DjangoWorker(task_backends["default"], [queue], 1, 10)
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(worker.run)
        try:
            wait_until(lambda: running.done() or have_ended(), "the tasks have ended")
        finally:
            worker.stop()
        running.result()


def write(half):
    tomorrow = datetime.now(UTC) + timedelta(days=1)
    results = {
        "done": ship.using(queue_name="now").enqueue("done"),
        "failed": ship.using(queue_name="now").enqueue("failed"),
        "waiting": ship.using(queue_name="later").enqueue("waiting"),
        "delayed": ship.using(queue_name="tomorrow", run_after=tomorrow).enqueue("delayed"),
    }
    cache.set(f"{half}/tasks", {name: result.id for name, result in results.items()})
    work("now", [results["done"].id, results["failed"].id])


def read():
    found = {}
    for half in HALVES:
        for name, result_id in cache.get(f"{half}/tasks").items():
            result = ship.get_result(result_id)
            found[f"{half}/{name}"] = {
                "status": str(result.status),
                "arguments": result.args,
                "value": result.return_value if result.status == "SUCCESSFUL" else None,
                "errors": [error.exception_class_path for error in result.errors],
            }
    return found


def finish():
    work("later", [cache.get(f"{half}/tasks")["waiting"] for half in HALVES])
    return read()
