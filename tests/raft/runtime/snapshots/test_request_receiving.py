"""A snapshot that was asked for shortens the log only when it is whole, and its entries applied."""

import asyncio
from types import SimpleNamespace

from harness.waiting import until
from rafthttp.raft import FileSnapshotStore
from rafthttp.raft.errors import TransportError
from rafthttp.raft.runtime.snapshots.request import RequestedSnapshots
from rafthttp.raft.runtime.worker import Workers
from rafthttp.raft.types import Configuration, Server
from rafthttp.raft.wire.records import InstallSnapshotRequest, RPCHeader

REQUEST = InstallSnapshotRequest(RPCHeader(), 1, 2, "a:1", 50, 2, None, b"", 1, 5)


class Receiving:
    """Stands for the rest of a server, and for the RPC. It notes what is asked of them."""

    def __init__(self, directory, body):
        self.store, self.workers, self.last_index = FileSnapshotStore(directory), Workers(), 0
        self.events, self.applied = [], asyncio.Event()
        core = SimpleNamespace(term=2, commit_index=50, term_at=lambda _: 2)
        owner = SimpleNamespace(core=core, applier=self, fail=self.events.append)
        self.requested = RequestedSnapshots(self, owner)
        self.requested.receive(
            REQUEST, Configuration((Server("n1", "a:1"),)), body, RPCHeader(), self
        )

    async def wait(self, index):
        self.events.append(("waits for", index))
        await self.applied.wait()

    def respond(self, response):
        self.events.append(("success", response.success))

    def fail(self, text):
        self.events.append(text)

    def replaced(self, index, term):
        self.events.append(("replaced", index, term))

    async def compact(self, index):
        self.events.append(("compacted", index))

    async def close(self):
        await self.requested.close()
        await self.workers.close()


async def whole():
    yield b"state"


async def cut_short():
    yield b"st"
    raise TransportError("cut")


def has_files(directory):
    return any(path.is_file() for path in directory.rglob("*"))


async def test_it_is_stored_once_its_last_entry_is_applied(tmp_path):
    server = Receiving(tmp_path, whole())
    await until(lambda: server.events)
    assert not server.store.list()
    server.applied.set()
    await until(lambda: ("compacted", 50) in server.events)
    await server.close()
    assert server.events[:3] == [("waits for", 50), ("success", True), ("replaced", 50, 2)]
    assert [(meta.index, meta.size) for meta in server.store.list()] == [(50, 5)]


async def test_one_that_is_cut_short_is_deleted_and_the_log_stays(tmp_path, caplog):
    server = Receiving(tmp_path, cut_short())
    await until(lambda: server.events)
    await server.close()
    assert server.events == ["the snapshot was not stored: cut"]
    assert "at index 50 was not stored: cut. The log stays longer" in caplog.text
    assert not has_files(tmp_path)


async def test_a_shutdown_deletes_one_that_is_not_stored_yet(tmp_path):
    server = Receiving(tmp_path, whole())
    await until(lambda: server.events)
    await server.close()
    assert server.events[1:] == ["the snapshot was not stored: "]
    assert not has_files(tmp_path)
