"""The state machine of the programs that wrote the archives of release 0.1, and their servers."""

import json
from contextlib import AsyncExitStack, asynccontextmanager

from harness.waiting import until
from rafthttp import FSM, Config, SessionFSM
from rafthttp.raft import FileSnapshotStore, InmemNetwork, InmemTransport, Raft, SqliteStore

NAMES = ("n1", "n2", "n3")


class Notes(FSM):
    def __init__(self):
        self.notes = []

    def apply(self, log):
        self.notes.append(log.data.decode("utf-8", "surrogateescape"))
        return len(self.notes)

    def snapshot(self):
        return _Snapshot(json.dumps(self.notes).encode())

    def restore(self, source):
        self.notes = json.loads(source.read())


class _Snapshot:
    def __init__(self, data):
        self._data = data

    def persist(self, sink):
        sink.write(self._data)

    def release(self):
        pass


def open_stores(directory, name):
    """Return the log store and the snapshot store of a server."""
    return SqliteStore.open(directory / name, name), FileSnapshotStore(
        directory / name / "snapshots"
    )


@asynccontextmanager
async def three_servers(directory):
    """Run the servers of an archive, and yield their `Notes` once each has applied its log."""
    network, servers, machines = InmemNetwork(), [], [Notes() for _ in NAMES]
    async with AsyncExitStack() as stack:
        for name, notes in zip(NAMES, machines, strict=True):
            stores, transport = open_stores(directory, name), InmemTransport(network, f"{name}:1")
            servers.append(await Raft.start(Config(name), SessionFSM(notes), *stores, transport))
            stack.push_async_callback(servers[-1].shutdown)
        end = max(server.last_index for server in servers)
        await until(lambda: all(server.applied_index > end for server in servers), "a new term")
        yield machines
