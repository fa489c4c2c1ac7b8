"""A member warns once if a restart would lose tasks or sessions."""

import pytest

from harness.waiting import until
from rafthttp import Node
from rafthttp.node.runner import Runner


@pytest.fixture
def outside_tests(monkeypatch):
    monkeypatch.setattr(Runner, "_is_in_test", lambda _: False)


async def test_tasks_cause_one_warning_while_the_member_runs(outside_tests, caplog):
    async with Node() as node:
        await node.enqueue("bills", b"first")
        await until(lambda: "keeps tasks only in memory" in caplog.text)
        await node.enqueue("bills", b"second")
    assert caplog.text.count("Set RAFTHTTP_DATA_DIR") == 1


@pytest.mark.parametrize(
    ("namespace", "key", "warnings"),
    [("django/sessions@shop", "a", 1), ("cachelib", "session:a", 1), ("django/pages", "a", 0)],
)
async def test_only_keys_of_sessions_cause_it(outside_tests, caplog, namespace, key, warnings):
    async with Node() as node:
        await node.cache.namespace(namespace).set(key, b"value")
    assert caplog.text.count("keeps sessions only in memory") == warnings


@pytest.mark.slow
@pytest.mark.varying
async def test_a_member_with_a_directory_does_not_warn(outside_tests, caplog, tmp_path):
    async with Node(data_dir=tmp_path) as node:
        await node.enqueue("bills", b"first")
    assert "only in memory" not in caplog.text


async def test_a_member_of_a_test_does_not_warn(caplog):
    async with Node() as node:
        await node.enqueue("bills", b"first")
    assert "only in memory" not in caplog.text
