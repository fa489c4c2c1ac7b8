"""What counts as the user's data in the log of a single member, and how unused stores move."""

import asyncio
from contextlib import closing
from pathlib import Path

import pytest

from harness.raft.memory_cluster import Recorder
from rafthttp import Node, SessionFSM, StateMachine, command
from rafthttp.contrib.celery import routes
from rafthttp.member.membership.unused_stores import DataSearch, move_aside
from rafthttp.raft import SqliteStore
from rafthttp.raft.errors import DataDirectoryError


class Shop(StateMachine):
    orders: list[str]

    @command
    def place(self, name: str) -> None:
        self.orders.append(name)


async def has_data(node, directory, use):
    """Run a node, and return what the searches of its running and its stored log agree on."""
    running, stored = DataSearch(has_found=False), DataSearch(has_found=False)
    async with node:
        await node.linearizable()
        await running.read_applied(node.raft)
        assert not running.has_found
        await use(node)
        await running.read_applied(node.raft)
    with closing(SqliteStore.open(directory, None)) as store:
        stored.read_stored(store)
    assert running.has_found == stored.has_found
    return stored.has_found


@pytest.mark.slow
async def test_reads_locks_jobs_and_idle_workers_are_no_data(tmp_path):
    node = Node(Shop, data_dir=tmp_path)
    has_run = asyncio.Event()

    @node.job(once=True)
    async def tidy(lock):
        has_run.set()

    @node.task
    async def ship():
        pass

    async def use(node):
        await node.read()
        await node.cache.get("key")
        await node.publish("heartbeats", 1)  # an idle worker of Celery does these two
        await node.cache.namespace(routes.NAMESPACE).set("celery/celery", "queues")
        async with node.lock("migrate"):
            await has_run.wait()

    assert not await has_data(node, tmp_path, use)


@pytest.mark.slow
@pytest.mark.parametrize("write", ["command", "cache", "task"])
async def test_each_kind_of_write_is_data(tmp_path, write):
    node = Node(Shop, data_dir=tmp_path)

    @node.task
    async def ship():
        pass

    use = {
        "command": lambda node: node.call(Shop.place, "tea"),
        "cache": lambda node: node.cache.set("key", "value"),
        "task": lambda node: node.enqueue(ship),
    }[write]
    assert await has_data(node, tmp_path, use)


@pytest.mark.slow
async def test_a_compacted_log_may_have_had_data(tmp_path):
    assert not await has_data(Node(Shop, data_dir=tmp_path), tmp_path, lambda node: node.read())
    with closing(SqliteStore.open(tmp_path, None)) as store:
        store.delete_prefix(1)
        search = DataSearch(has_found=False)
        search.read_stored(store)
    assert search.has_found


@pytest.mark.slow
@pytest.mark.parametrize("data", [b"", b"bytes"])
@pytest.mark.parametrize("wrap", [lambda fsm: fsm, SessionFSM], ids=["plain", "sessions"])
async def test_any_command_of_an_fsm_is_data(tmp_path, wrap, data):
    node = Node(wrap(Recorder()), data_dir=tmp_path)
    assert await has_data(node, tmp_path, lambda node: node.apply(data))


def test_a_move_that_fails_midway_leaves_the_database_and_can_be_repeated(tmp_path, monkeypatch):
    with closing(SqliteStore.open(tmp_path, "n1")) as store:
        store.set({b"key": b"value"})
    (tmp_path / "notes.txt").write_text("the operator's")
    rename = Path.rename

    def fail_for_database(path, target):
        if path.name == "raft.db":
            raise OSError("no space left")
        return rename(path, target)

    with monkeypatch.context() as patch:
        patch.setattr(Path, "rename", fail_for_database)
        with pytest.raises(DataDirectoryError, match="no space left"):
            move_aside(tmp_path)
    SqliteStore.open(tmp_path, "n1").close()
    aside = move_aside(tmp_path)
    assert not (tmp_path / "raft.db").exists()
    assert (tmp_path / "notes.txt").exists()
    with closing(SqliteStore.open(aside, None)) as store:
        assert store.get(b"key") == b"value"
