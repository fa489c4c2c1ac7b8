"""A Celery site goes back to a real Redis by the steps of the guide, and loses no task."""

import re

from harness.pages import Terminal, block
from harness.waiting import wait_until

PAGE = "docs/redis/moving.md"
URL = "rafthttp://127.0.0.1:8100"

SHOP = """
import os
from celery import Celery
from celery.exceptions import Reject

URL = os.environ["BROKER"]
app = Celery("shop", broker=URL, backend=URL)
if URL.startswith("rafthttp"):
    app.conf.broker_transport = "rafthttp.contrib.celery:Transport"
app.conf.task_acks_late = True
app.conf.task_reject_on_worker_lost = True

@app.task(bind=True)
def note(self, name):
    if name == "dead" and not os.path.exists("repaired"):
        raise Reject("not repaired", requeue=False)
    if name == "retried" and not self.request.retries:
        raise self.retry(countdown=0)
    with open("ran", "a") as file:
        print(name, URL.partition(":")[0], file=file)
    return name
"""

SEND = """
note.apply_async(["waiting"], task_id="waiting")
note.apply_async(["delayed"], countdown=3)
note.apply_async(["tomorrow"], countdown=86400, task_id="tomorrow")
note.delay("dead")
note.delay("retried")
(note.si("first") | note.si("second")).delay()
"""


def test_the_old_worker_drains_the_cluster_while_redis_takes_the_new_tasks(redis_url, tmp_path):
    def run(broker, code):
        (tmp_path / "step.py").write_text(f"from shop import app, note\n{code}")
        return terminal.run(f"$ BROKER={broker} python step.py")

    def count_left():
        """Return the columns `waiting`, `delayed`, `held` and `dead` of Celery's queue."""
        listed = terminal.run(block(PAGE, "queue list"))
        row = re.search(r"celery/celery((?: +\d+){7})", listed)
        waiting, delayed, held, _, _, _, dead = row[1].split()
        return [int(waiting), int(delayed), int(held), int(dead)]

    redis = redis_url.replace("127.0.0.1", "localhost")  # the terminal leaves this address alone
    (tmp_path / "shop.py").write_text(SHOP)
    with Terminal(tmp_path) as terminal:
        terminal.start("rafthttp member --listen 127.0.0.1:8100")
        terminal.ready("127.0.0.1:8100")
        run(URL, SEND)
        workers = [
            terminal.start(f"BROKER={broker} celery -A shop worker --pool solo --without-mingle")
            for broker in (URL, redis)
        ]
        run(redis, "note.delay('new').get(timeout=60)")
        wait_until(lambda: count_left() == [0, 1, 0, 1], "only `tomorrow` and `dead` are left")

        assert "tomorrow" in terminal.run(f"$ rafthttp queue show celery/celery --url {URL}")
        run(redis, "note.delay('tomorrow').get(timeout=60)")
        run(URL, "app.control.revoke('tomorrow')")
        (tmp_path / "repaired").touch()
        terminal.run(f"$ rafthttp queue revive celery/celery --url {URL}")
        wait_until(lambda: count_left() == [0, 0, 0, 0], "the cluster's queue is empty")

        assert "SUCCESS" in run(URL, "print(app.AsyncResult('waiting').state)")
        assert "PENDING" in run(redis, "print(app.AsyncResult('waiting').state)")
        for worker in workers:
            worker.stop()

    old = ["waiting", "delayed", "dead", "retried", "first", "second"]
    expected = [f"{name} rafthttp" for name in old] + ["new redis", "tomorrow redis"]
    assert sorted((tmp_path / "ran").read_text().splitlines()) == sorted(expected)
