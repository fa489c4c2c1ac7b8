"""Runs that share a thread, as Django's tasks do, do not share their context variables."""

from contextvars import ContextVar, copy_context
from types import SimpleNamespace

from rafthttp.features.jobs.run_hooks import run_blocking

tenant = ContextVar("tenant")


def test_a_blocking_run_inherits_the_variables_of_the_thread_and_not_of_the_run_before():
    seen = []

    def task(_span):
        seen.append(tenant.get())
        tenant.set("of a task")

    def work():
        tenant.set("of the thread")
        for number in (1, 2):
            run_blocking("task", SimpleNamespace(message=number, queue="tasks", trace=""), task)

    copy_context().run(work)
    assert seen == ["of the thread", "of the thread"]
