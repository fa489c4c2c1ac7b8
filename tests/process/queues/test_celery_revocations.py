"""Real workers discard the tasks whose revocation they have not heard."""

from unittest import mock

import celery
import pytest

from harness.queues import celery_sites
from harness.queues.celery_sites import POOLS, failure
from harness.waiting import wait_until
from rafthttp.contrib.celery import messages

pytestmark = pytest.mark.slow

MONTH = 30 * 86400

open_site = celery_sites.open_site


@pytest.mark.gate
@pytest.mark.parametrize("protocol", [2, pytest.param(1, marks=pytest.mark.soak)])
@pytest.mark.parametrize("pool", POOLS)
def test_a_revoked_task_never_runs_and_its_workflow_follows(open_site, pool, protocol):
    site = open_site()
    app = site.app
    app.conf.task_protocol = protocol

    def delayed(name):
        return site.step("work", name, task_id=name, countdown=MONTH)

    delayed("kept").delay()
    delayed("alone").delay()
    chain = (delayed("step") | site.step("work", "next")).delay()
    header = [delayed("part"), site.step("clock")]
    chord = celery.chord(header, site.step("work", "body"), app=app).delay()
    site.send("work", "due", task_id="due")
    # Release 0.8 gives a due task no id. So this one runs, and only its retry is revoked.
    with mock.patch.object(messages, "make_revocation_id", return_value=None):
        site.send("postpone", "running", task_id="running")
    ids = ["alone", "step", "part", "due", "running"]
    app.control.revoke(ids)

    site.worker(pool, task_protocol=protocol)
    assert "TaskRevokedError" in repr(failure(chord))
    retried = site.send("postpone", "retried", task_id="retried")
    wait_until(lambda: retried.state == "RETRY")
    retried.revoke()
    site.wait_for(waiting=0, held=0, delayed=1, dead=0)
    signals = site.directory / "revoked"
    wait_until(lambda: sorted(signals.read_text().split()) == sorted([*ids, "retried"]))
    results = [app.AsyncResult("alone"), chain.parent, chain, retried]
    assert {result.state for result in results} == {"REVOKED"}
    assert site.runs() == ["running", "retried"]
