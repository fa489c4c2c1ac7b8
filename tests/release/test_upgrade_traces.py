"""A trace follows its task between the previous release and today's code, in both directions."""

import pytest

from harness.releases.clusters import TypedCluster
from harness.waiting import wait_until

pytestmark = pytest.mark.wide

TRACED_TASK = """
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from rafthttp.contrib.opentelemetry import RaftHttpInstrumentor

RaftHttpInstrumentor().instrument(tracer_provider=TracerProvider())

@node.task
async def check(text: str):
    is_continued = trace.get_current_span().get_span_context().trace_id == 7
    await node.call(PostOffice.record, Letter(f"{text}, traced" if is_continued else text))
"""
ANCHOR = "if IS_COURIER:"


def test_the_trace_follows_throughout_an_upgrade_and_each_task_runs_once(release, today, tmp_path):
    with TypedCluster(tmp_path, 3, "post_office") as office:
        first, *others = office.members
        expected = []

        def use(library, action, task, text):
            environment = office.environment(library, first)
            library.run(environment, "traced_client", action, first, task, text)

        def check_traced(sender, text):
            use(sender, "send", "check", text)
            expected.extend([f"{text}, traced for 1.50"] * 2)  # one at once, and one after a delay
            wait_until(lambda: len(office.ask(first, "delivered")) >= len(expected), text)
            assert office.ask(first, "delivered") == expected

        office.start(release)
        office.edit({ANCHOR: TRACED_TASK + ANCHOR})  # only the first member runs this task
        office.start(release, first)
        check_traced(today, "to an old worker")

        office.start(today, first)
        check_traced(release, "to a new worker of an old leader")

        office.start(today, *others)
        office.wait_for_upgrade()
        check_traced(release, "from an old client")
        use(today, "send", "fetched", "for an old consumer")
        use(release, "take", "fetched", "for an old consumer")
        office.check_none_is_reported()
