"""Traced senders work with members, workers and clients that know no traces."""

import pytest

from harness.releases.clusters import TypedCluster
from harness.releases.library import FIRST_WITH_MARKS, build
from harness.waiting import wait_until

pytestmark = [pytest.mark.wide, pytest.mark.process]

EARLIER_TASK = """
@node.task
async def note(text: str):
    await node.call(PostOffice.record, Letter(text))
"""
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


def test_the_trace_follows_once_all_members_know_it_and_each_task_runs_once(today, tmp_path):
    release = build(FIRST_WITH_MARKS)
    with TypedCluster(tmp_path, 3, "post_office") as office:
        first, *others = office.members
        expected = []

        def use(library, action, member, task, text):
            environment = office.environment(library, member)
            library.run(environment, "traced_client", action, member, task, text)

        def expect(text):
            expected.extend([f"{text} for 1.50"] * 2)  # one at once, and one after a delay
            wait_until(lambda: len(office.ask(first, "delivered")) >= len(expected), text)
            assert office.ask(first, "delivered") == expected

        office.edit({ANCHOR: EARLIER_TASK + ANCHOR})
        office.start(release)
        use(today, "send_traced", first, "note", "to an earlier member")
        expect("to an earlier member")

        office.edit({ANCHOR: TRACED_TASK + ANCHOR})
        office.start(today, first)
        use(today, "send_traced", first, "note", "to an earlier worker")
        expect("to an earlier worker")
        use(today, "send_traced", first, "unserved", "waits")
        office.check_none_is_reported()
        office.edit({})
        office.start(release, first)  # from today's snapshot, in which messages wait

        office.edit({ANCHOR: TRACED_TASK + ANCHOR})
        for member in (first, *others):
            office.start(today, member)
        office.wait_for_upgrade()
        office.read(first)
        use(today, "send_traced", first, "check", "upgraded")
        expect("upgraded, traced")
        use(release, "send", first, "check", "from an earlier client")
        expect("from an earlier client")
        use(today, "send_traced", first, "fetched", "for an earlier consumer")
        use(release, "take", first, "fetched", "for an earlier consumer")
        use(release, "take", first, "unserved", "waits")
        office.check_copies()
