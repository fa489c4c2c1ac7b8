"""Which queues a summary and the metrics have, and that their size is bounded."""

import re

import msgspec
import pytest

from harness.pages import ROOT
from rafthttp.features.cluster_state import ClusterState
from rafthttp.features.queues.records import QUEUES_MAX, Message, Queue
from rafthttp.features.queues.report import queue_metrics, summarize_queues

NOW = 1000


def queue(age=None, **fields):
    waiting = {} if age is None else {1: Message(1, "", b"", since_ms=(NOW - age) * 1000)}
    return Queue(waiting, **fields)


def state_with(queues):
    state = ClusterState()
    state.message_queues.update(queues)
    return state


def test_queues_with_trouble_come_first_and_all_are_counted():
    troubled = {
        "z full": queue(size_bytes=80, size_bytes_max=100),
        "y unserved": queue(1),
        "x dead": queue(dead=2),
        "w old": queue(900, consumers=1),
        "v young": queue(5, consumers=1),
    }
    state = state_with({f"a{number}": queue(consumers=1) for number in range(300)} | troubled)
    summary = summarize_queues(state, NOW)
    assert [one.name for one in summary.listed[:6]] == [*troubled, "a0"]
    assert (summary.total, summary.waiting, summary.dead, summary.unserved) == (305, 3, 2, 1)
    metrics = {family.name: list(family.samples) for family in queue_metrics(state, NOW)}
    assert metrics["queues"] == [[305]]
    assert [age for _, age in metrics["queue_oldest_age_seconds"][:5]] == [0, 1, 0, 900, 5]
    assert max(map(len, metrics.values())) == 200


@pytest.mark.slow
def test_the_largest_summary_is_small_and_keeps_names_apart():
    state = state_with({f"{chr(1) * 495}{number}": queue(1) for number in range(QUEUES_MAX)})
    summary = summarize_queues(state, NOW)
    assert len({one.name for one in summary.listed}) == 50
    assert len(msgspec.json.encode(summary)) < 80_000


def test_the_alerts_and_panels_name_only_metrics_that_exist():
    families = queue_metrics(ClusterState(), NOW)
    names = {family.name + "_total" * family.is_counter for family in families}
    for file in ("alerts.yml", "grafana.json"):
        named = set(re.findall(r"\braft_(queue\w+)", (ROOT / "deploy" / file).read_text()))
        assert set() < named <= names
