"""The log and the snapshots of a first release's program with sessions open whole."""

import asyncio
import shutil
from contextlib import closing
from pathlib import Path

import pytest

from harness.releases.library import FIRST, ROOT, Library, build
from rafthttp import (
    FSM,
    Config,
    Configuration,
    Node,
    Server,
    SessionFSM,
    SessionRequest,
    recover_cluster,
)
from rafthttp.legacy.first_log_conversion import convert
from rafthttp.member.membership.notes import DIRECTORY_ID
from rafthttp.raft import Raft
from rafthttp.raft.errors import DataDirectoryError, StorageError
from rafthttp.raft.runtime.commands.fsm_calls import RefusedCommand
from rafthttp.raft.storage.memory import MemorySnapshotStore, MemoryStore
from rafthttp.raft.storage.snapshot_files import FileSnapshotStore
from rafthttp.raft.storage.sqlite import SqliteStore
from rafthttp.raft.transport.inmem import InmemTransport
from rafthttp.raft.transport.memory import InmemNetwork
from rafthttp.raft.types import Log, LogBatch, LogType, LogWrite
from rafthttp.raft.wire.entries import decode_records, encode_log
from rafthttp.state.sessions import envelope
from rafthttp.state.sessions.first_log import LATER_KEYS, convert_first_log

KEY = b"k" * 16
TIMESTAMP = 1_798_000_000_000
ALONE = Configuration((Server("n1", "127.0.0.1:1"),))


class Notes(FSM):
    def __init__(self):
        self.notes = []

    def apply(self, log):
        self.notes.append(log.data)

    def snapshot(self):
        return self

    def persist(self, sink):
        sink.write(b" ".join(self.notes))

    def release(self):
        pass

    def restore(self, source):
        self.notes = source.read().split()


def run(library, tmp_path, *steps, program="first_sessions_program"):
    environment = library.environment(tmp_path, Path(__file__).parent)
    return library.run(environment, program, tmp_path / "data", *steps)


def old_request(sequence, lowest, command):
    return envelope.HEAD.pack(envelope.MAGIC, 1, envelope.REQUEST, KEY, sequence, lowest) + command


def log_of(*commands):
    store = MemoryStore()
    for index, data in enumerate((envelope.opening(KEY), *commands), 1):
        term = 1 + index // 3
        record = encode_log(index, term, LogType.COMMAND, data, b"", 1)
        store.write([LogWrite({}, None, (LogBatch(index, term, [record]),))])
    return store


def records(store):
    return store.get_records(1, store.last_index(), 1 << 30)


def applied(store):
    fsm = SessionFSM(Notes())
    for log in decode_records(records(store)):
        fsm.apply(log)
    return fsm.inner.notes


@pytest.mark.slow
@pytest.mark.parametrize("step", ["lowest=1", "lowest=0", "snapshot"])
def test_every_acknowledged_request_is_applied_once(tmp_path, step):
    today = Library("today", ROOT / "src")
    assert run(build(FIRST), tmp_path, "write", step) == "plain 2 1\n"
    assert run(today, tmp_path, "write") == "plain 2 1 plain 2 1\n"
    assert run(today, tmp_path) == "plain 2 1 plain 2 1\n"


@pytest.mark.slow
def test_a_member_that_lagged_applies_the_same_requests(tmp_path):
    program = "first_sessions_cluster_program"
    assert run(build(FIRST), tmp_path, "write", program=program) == "213 213\n"
    for _ in range(2):
        assert run(Library("today", ROOT / "src"), tmp_path, program=program) == "213 213 213\n"


@pytest.mark.slow
async def test_every_way_to_open_an_old_directory_converts_it(tmp_path):
    await asyncio.to_thread(run, build(FIRST), tmp_path, "write", "lowest=0")
    node, server, recovered = (shutil.copytree(tmp_path / "data", tmp_path / x) for x in "abc")
    expected = [b"plain", b"2", b"1"]

    fsm = SessionFSM(Notes())
    async with Node(fsm, id="n1", data_dir=node) as running:
        await running.read_index()
        assert fsm.inner.notes == expected

    fsm, store = SessionFSM(Notes()), SqliteStore.open(server, "n1")
    transport = InmemTransport(InmemNetwork(), "127.0.0.1:1")
    raft = await Raft.start(Config("n1"), fsm, store, MemorySnapshotStore(), transport)
    try:
        async for leader in raft.leader_changes():
            if leader is not None:
                break
        await raft.barrier()
        assert fsm.inner.notes == expected
    finally:
        await raft.shutdown()

    notes = Notes()
    with closing(SqliteStore.open(recovered, "n1")) as store:
        snapshots = FileSnapshotStore(recovered / "snapshots")
        await recover_cluster(Config("n1"), notes, store, snapshots, ALONE)
    assert notes.notes == expected


@pytest.mark.parametrize("base", [0, TIMESTAMP])
@pytest.mark.parametrize("lowest", [0, 1])
def test_a_member_that_lagged_gets_the_same_bytes(base, lowest):
    lookalike = old_request(9, 9, b"x")
    commands = [old_request(base + n, lowest, b"%d" % n) for n in (2, 1, 2, 3)]
    commands += [envelope.plain(lookalike), b"x" + lookalike]
    whole, lagging = log_of(*commands), log_of(*commands[:2])
    convert(whole, None)
    convert(lagging, None)
    assert records(lagging) == records(whole)[:3]
    assert applied(whole) == [b"2", b"1", b"3", lookalike, b"x" + lookalike]


@pytest.mark.parametrize("writes", range(3))
async def test_a_crash_between_any_two_writes_converts_once(writes):
    class Crashing:
        left = writes

        def __getattr__(self, name):
            if name in ("set", "write"):
                if not self.left:
                    raise StorageError("crash")
                self.left -= 1
            return getattr(store, name)

    commands = [old_request(TIMESTAMP + n, TIMESTAMP, b"%d" % n) for n in (2, 1)]
    store, undisturbed = log_of(*commands), log_of(*commands)
    convert(undisturbed, None)
    with pytest.raises(StorageError, match="crash"):
        convert(Crashing(), None)
    for _ in range(2):
        await convert_first_log(store, None)
        assert records(store) == records(undisturbed)


def test_a_request_that_would_be_lost_stops_the_start_until_a_snapshot_has_it():
    store = log_of(old_request(1 << 40, 0, b"a"), old_request(1, 0, b"b"))
    before, snapshots = records(store), MemorySnapshotStore()
    with pytest.raises(DataDirectoryError, match="take a snapshot on every member"):
        convert(store, snapshots)
    assert records(store) == before
    snapshots.create(3, 2, ALONE, 1).close()
    convert(store, snapshots)
    assert records(store) != before


@pytest.mark.parametrize("key", [LATER_KEYS[0], DIRECTORY_ID])
async def test_the_log_of_a_later_release_stays(key):
    store = log_of(envelope.numbered(SessionRequest(KEY, TIMESTAMP, TIMESTAMP), b"a", b"a"))
    store.set({key: b"x"})
    before = records(store)
    await convert_first_log(store, None)
    assert records(store) == before


def test_large_numbers_of_today_keep_their_fingerprint_and_their_lowest():
    fsm = SessionFSM(Notes())

    def request(sequence, payload):
        data = envelope.numbered(SessionRequest(KEY, sequence, sequence), payload, payload)
        fsm.apply(Log(2, 1, LogType.COMMAND, data, b"", 1))

    fsm.apply(Log(1, 1, LogType.COMMAND, envelope.opening(KEY), b"", 1))
    request(TIMESTAMP, b"a")
    with pytest.raises(RefusedCommand, match="another payload"):
        request(TIMESTAMP, b"b")
    request(TIMESTAMP + 1, b"c")
    assert list(fsm._table.sessions[KEY].answers) == [TIMESTAMP + 1]
