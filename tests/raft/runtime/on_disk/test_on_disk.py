"""A state machine with its own storage, through restarts, crashes, restores and recoveries."""

import asyncio
import copy
import io
import json
import random
import sqlite3
import sys
from contextlib import asynccontextmanager, closing
from dataclasses import replace

import pytest

from harness.processes.program import Program
from harness.waiting import until
from rafthttp import FSM, BytesSnapshot, Node, SessionFSM, recover_cluster
from rafthttp.raft import InmemNetwork, InmemTransport, Raft
from rafthttp.raft.errors import (
    CantRecoverError,
    CommandError,
    ConfigError,
    CorruptLogError,
    DataDirectoryError,
    RaftError,
    ReplicaFailedError,
    SnapshotError,
    StorageError,
)
from rafthttp.raft.offline.backup_file import write_backup
from rafthttp.raft.offline.backup_info import describe
from rafthttp.raft.offline.restore import restore_backup
from rafthttp.raft.raft import state_owner
from rafthttp.raft.runtime.commands.fsm_calls import apply_entries
from rafthttp.raft.runtime.erase import erase
from rafthttp.raft.runtime.loading import StateLoader
from rafthttp.raft.runtime.log import stored_state
from rafthttp.raft.runtime.on_disk.fsm import with_position
from rafthttp.raft.storage.memory import MemorySnapshotStore, MemoryStore
from rafthttp.raft.storage.protocols import SnapshotMeta
from rafthttp.raft.storage.snapshot_files import FileSnapshotStore
from rafthttp.raft.storage.sqlite import SqliteStore
from rafthttp.raft.types import Configuration, Log, LogType, LogWrite, Server, State
from rafthttp.state.sessions import envelope, table
from rafthttp.testing.cluster import fast_config

ALONE = Configuration((Server("n1", "n1:1"),))
EMPTY = (None, "")
FOREIGN = (f"{'f' * 32}:900:900:1", "foreign")
with_and_without_snapshot = pytest.mark.parametrize("has_snapshot", [False, True])


class Text(FSM):
    """Appends each command to a text. `commits` is its disk: each position and text so far."""

    def __init__(self, commits):
        self.commits = commits
        self.position, self.text = commits[-1]
        self.calls = []
        self.in_restore = lambda: None

    def apply(self, log):
        self.calls.append(log.data.decode())
        if log.data.startswith(b"!"):
            raise ValueError(log.data)
        self.text += log.data.decode()
        return self.text

    def end_batch(self):
        self.commits.append((self.position, self.text))

    def snapshot(self):
        self.calls.append("snapshot")
        return BytesSnapshot(json.dumps(self.commits[-1]).encode())

    def restore(self, source):
        self.calls.append("restore")
        self.commits.append((self.position, "half"))
        self.in_restore()
        self.position, self.text = json.load(source)
        self.commits[-1] = (self.position, self.text)


class Stored(Text):
    def stored_position(self):
        return self.commits[-1][0]

    def store_position(self, position):
        self.position = position


class Skipping(Text):
    """As `no_snapshot_restore_on_start` demands."""

    def apply(self, log):
        if log.index <= (self.position or 0):
            return None
        self.position = log.index
        return super().apply(log)


class Host:
    def __init__(self, kind=Stored, name="n1", members=ALONE):
        self.kind = kind
        self.config = replace(fast_config(name), no_snapshot_restore_on_start=kind is Skipping)
        self.commits = [EMPTY]
        self.log = MemoryStore()
        self.snapshots = MemorySnapshotStore()
        if members is not None:
            stored_state.bootstrap(self.log, None, members, 1)

    @asynccontextmanager
    async def run(self, wrap=lambda fsm: fsm, network=None):
        self.fsm = self.kind(self.commits)
        transport = InmemTransport(network or InmemNetwork(), f"{self.config.local_id}:1")
        raft = await Raft.start(self.config, wrap(self.fsm), self.log, self.snapshots, transport)
        try:
            if network is None:
                await leads(raft)
            yield raft
        finally:
            await raft.shutdown()

    async def fill(self, has_snapshot):
        async with self.run() as raft:
            await raft.apply(b"a")
            if has_snapshot:
                await raft.barrier()
                await raft.snapshot()
            await raft.apply(b"b")
            await raft.apply(b"c")
        return self

    async def append(self):
        async with self.run() as raft:
            return await raft.apply(b"+")

    async def recover(self, fsm=None):
        fsm = fsm or self.kind(self.commits)
        await recover_cluster(self.config, fsm, self.log, self.snapshots, ALONE)

    def lose_entries(self, count):
        self.log.write([LogWrite({}, truncate_from=self.log.last_index() + 1 - count)])


async def leads(raft):
    await until(lambda: raft.state is State.LEADER)
    await raft.barrier()


def fail(*_):
    raise ReplicaFailedError("killed")


@with_and_without_snapshot
async def test_a_start_applies_only_what_is_missing(has_snapshot):
    host = await Host().fill(has_snapshot)
    del host.commits[-2:]
    assert await host.append() == "abc+"
    assert host.fsm.calls == ["b", "c", "+"]


@with_and_without_snapshot
@pytest.mark.parametrize("kept", [1, 2])
async def test_storage_that_is_gone_or_old_is_rebuilt_once(has_snapshot, kept):
    host = await Host().fill(has_snapshot)
    del host.commits[kept:]
    assert await host.append() == "abc+"
    assert await host.append() == "abc++"
    assert host.fsm.calls == ["+"]


@with_and_without_snapshot
async def test_foreign_storage_is_refused_until_it_is_moved_aside(has_snapshot):
    host = await Host().fill(has_snapshot)
    host.commits = [FOREIGN]
    for _ in range(2):
        with pytest.raises(DataDirectoryError, match=r"another cluster.*files aside"):
            await host.append()
    assert host.commits == [FOREIGN]
    host.commits = [EMPTY]
    assert await host.append() == "abc+"


async def test_a_node_forms_no_cluster_with_foreign_storage():
    log = MemoryStore()
    with pytest.raises(DataDirectoryError, match="another cluster"):
        await Node(Stored([FOREIGN]), log_store=log).start()
    assert not stored_state.has_existing_state(log, None)


async def test_a_node_starts_again_without_a_restore_but_not_within_a_batch():
    fsm = Stored([EMPTY])
    node = Node(SessionFSM(fsm), log_store=MemoryStore(), config=fast_config())
    for expected in ("a", "aa"):
        async with node:
            assert await node.apply(b"a") == expected
    assert fsm.calls == ["snapshot", "a", "a"]  # only the first state is written
    fsm.store_position = fail
    async with node:
        await leads(node.raft)
        with pytest.raises(RaftError):
            await node.raft.apply(b"b")
    with pytest.raises(ConfigError, match="open transaction"):
        await node.start()


async def test_a_node_in_memory_refuses_the_storage_of_its_earlier_run():
    node = Node(Stored([EMPTY]), config=fast_config())
    async with node:
        await node.apply(b"a")
    with pytest.raises(DataDirectoryError, match="node in memory"):
        await node.start()


@pytest.mark.parametrize("kind", [Stored, Skipping])
@pytest.mark.parametrize("file", [EMPTY, FOREIGN, (5, "old")])
async def test_an_offline_restore_reaches_any_storage(kind, file):
    state = b'[7, "backup"]'

    async def pieces():
        yield state

    backup = io.BytesIO()
    await write_backup(
        backup, describe(SnapshotMeta("x", 7, 1, ALONE, 1, len(state)), None), pieces()
    )
    backup.seek(0)
    host = Host(kind, members=None)
    host.commits = [file]
    restore_backup(backup, host.log, host.snapshots, ALONE.servers[0])
    assert await host.append() == "backup+"
    assert await host.append() == "backup++"
    assert host.fsm.calls == ["+"]


@pytest.mark.parametrize("lost", range(4))
async def test_a_power_cut_may_undo_a_live_restore_in_the_storage(lost):
    host = await Host().fill(True)
    state = json.dumps(FOREIGN).encode()
    async with host.run() as raft:
        await raft.restore(replace(host.snapshots.list()[0], size=len(state)), io.BytesIO(state))
    del host.commits[len(host.commits) - lost :]
    assert await host.append() == "foreign+"
    assert ("restore" in host.fsm.calls) == (lost > 0)


@with_and_without_snapshot
async def test_a_position_does_not_count_after_an_earlier_release_has_run(has_snapshot):
    host = await Host().fill(has_snapshot)
    host.log.set({stored_state.REPLACING: None})
    host.commits.append((host.commits[-3][0], "abc"))
    if not has_snapshot:
        with pytest.raises(DataDirectoryError, match="files aside"):
            await host.append()
        host.commits = [EMPTY]
    assert await host.append() == "abc+"
    assert await host.append() == "abc++"
    assert host.fsm.calls == ["+"]


async def test_a_backup_that_an_earlier_release_restored_reaches_the_storage():
    host = Host(Skipping, members=None)
    sink = host.snapshots.create(1000, 1, ALONE, 1000)
    sink.write(b'[7, "backup"]')
    sink.close()
    stored_state.reset_log(host.log, host.snapshots.list()[0])
    assert await host.append() == "backup+"
    assert await host.append() == "backup++"
    assert host.fsm.calls == ["+"]


def node_of(host):
    fsm = SessionFSM(host.kind(host.commits))
    return Node(fsm, log_store=host.log, snapshot_store=host.snapshots, config=host.config)


async def test_a_start_reads_the_sessions_through_the_open_of_a_subclass(tmp_path):
    class WithHeader(FileSnapshotStore):
        def create(self, *arguments):
            sink = super().create(*arguments)
            sink.write(b"header")
            return sink

        def open(self, snapshot_id):
            meta, source = super().open(snapshot_id)
            return replace(meta, size=meta.size - len(source.read(6))), source

    host = Host(Skipping, members=None)
    host.snapshots = WithHeader(tmp_path)
    for _ in range(2):
        async with node_of(host) as node:
            assert await node.apply(b"a", request_id="1") == "a"
            await node.raft.snapshot()


async def test_a_recovery_from_a_snapshot_keeps_the_answer_none():
    class Silent(Skipping):
        def apply(self, log):
            super().apply(log)

    host = Host(Skipping, members=None)
    host.kind = Silent
    async with node_of(host) as node:
        await node.apply(b"a")
        await node.raft.snapshot()
        await node.apply(b"b", request_id="1")
        members = node.raft.get_configuration().configuration
    fsm = SessionFSM(Silent(host.commits))
    await recover_cluster(host.config, fsm, host.log, host.snapshots, members)
    async with node_of(host) as node:
        assert await node.apply(b"b", request_id="1") is None
    assert host.commits[-1][1] == "ab"


async def test_a_failed_restore_is_undone():
    host = await Host().fill(True)
    async with host.run() as raft:
        with pytest.raises(SnapshotError):
            await raft.restore(replace(host.snapshots.list()[0], size=1), io.BytesIO(b"{"))
        assert await raft.apply(b"d") == "abcd"
    assert await host.append() == "abcd+"
    assert host.fsm.calls == ["+"]


async def test_an_interrupted_restore_of_a_start_is_repeated():
    host = await Host().fill(True)
    fsm = Stored([EMPTY])
    fsm.in_restore = fail
    with pytest.raises(StorageError):
        StateLoader(host.config, with_position(fsm), host.log, host.snapshots).for_start(None)
    host.commits.append((host.commits[-1][0], "half"))
    assert await host.append() == "abc+"


async def test_a_crash_in_the_first_install_leaves_an_empty_state():
    leader = Host()
    leader.config = replace(leader.config, trailing_logs=0)
    await leader.fill(True)
    new = Host(name="n2", members=None)
    crashed = Host(name="n2", members=None)

    def crash():
        crashed.log = copy.deepcopy(new.log)
        crashed.commits = list(new.commits)

    network = InmemNetwork()
    async with leader.run(network=network) as raft, new.run(network=network):
        new.fsm.in_restore = crash
        await leads(raft)
        await raft.add_nonvoter("n2", "n2:1")
        await until(lambda: new.fsm.text == "abc")
    assert crashed.commits[-1][1] == "half"
    async with crashed.run(network=InmemNetwork()):
        assert crashed.fsm.text == ""
    async with new.run(network=InmemNetwork()):
        assert new.fsm.calls == []


@pytest.mark.slow
@pytest.mark.parametrize("gets_snapshot", [False, True])
async def test_storage_ahead_of_the_log_takes_no_snapshot_until_it_catches_up(gets_snapshot):
    leader = Host()
    leader.config = replace(leader.config, trailing_logs=0)
    other = Host(name="n2", members=None)
    network = InmemNetwork()
    async with leader.run(network=network) as raft, other.run(network=network):
        await leads(raft)
        await raft.add_nonvoter("n2", "n2:1")
        await raft.apply(b"a")
        await raft.apply(b"b")
        await until(lambda: other.fsm.text == "ab")
        if gets_snapshot:
            await raft.snapshot()
        last = (await raft.apply_log(b"c")).index
        await until(lambda: other.fsm.text == "abc")
    other.lose_entries(2)
    async with other.run(network=network) as follower:
        taking = asyncio.create_task(follower.snapshot())
        async with leader.run(network=network) as raft:
            await leads(raft)
            await raft.apply(b"d")
            await taking
            await until(lambda: other.fsm.text == "abcd")
    assert other.snapshots.list()[0].index >= last
    assert ("restore" in other.fsm.calls) == gets_snapshot


@pytest.mark.slow
async def test_a_leader_stops_if_its_storage_has_entries_that_all_logs_have_lost():
    members = ALONE.with_server(Server("n2", "n2:1"))
    n1 = Host(members=members)
    n2 = Host(name="n2", members=members)
    network = InmemNetwork()
    async with n1.run(network=network) as first, n2.run(network=network) as second:
        await until(lambda: first.commit_index or second.commit_index)
        await (first if first.state is State.LEADER else second).apply(b"a")
        await until(lambda: n1.fsm.text == n2.fsm.text)
    n1.lose_entries(1)
    n2.lose_entries(1)
    async with n1.run(network=network) as first, n2.run(network=network) as second:
        await until(lambda: first.failure or second.failure)
        assert "ahead of the log" in str(first.failure or second.failure)


@with_and_without_snapshot
@pytest.mark.parametrize("kind", [Stored, Skipping])
@pytest.mark.parametrize("file", [None, EMPTY, FOREIGN])
async def test_a_recovery_applies_nothing_twice_and_reaches_any_storage(has_snapshot, kind, file):
    host = await Host(kind).fill(has_snapshot)
    interrupted = kind(host.commits)
    interrupted.snapshot = fail
    with pytest.raises(ReplicaFailedError):
        await host.recover(interrupted)
    await host.recover()
    await host.recover()
    if file is not None:
        host.commits = [file]
    assert await host.append() == "abc+"


@with_and_without_snapshot
async def test_a_recovery_rebuilds_or_refuses_storage_ahead_of_the_log(has_snapshot):
    host = await Host().fill(has_snapshot)
    host.lose_entries(1)
    with pytest.raises(DataDirectoryError, match="ahead of the log"):
        await host.append()
    if not has_snapshot:
        for _ in range(2):
            with pytest.raises(CantRecoverError, match="files aside"):
                await host.recover()
        host.commits = [EMPTY]
    await host.recover()
    assert await host.append() == "ab+"


async def test_a_start_does_not_trust_what_an_interrupted_recovery_has_applied():
    host = await Host().fill(False)
    interrupted = Stored(host.commits)
    interrupted.snapshot = fail
    with pytest.raises(ReplicaFailedError):
        await host.recover(interrupted)
    with pytest.raises(DataDirectoryError, match="finish the recovery"):
        await host.append()


async def test_an_application_adopts_the_methods_through_a_snapshot():
    host = await Host(Text).fill(False)
    host.kind = Stored
    for _ in range(2):
        with pytest.raises(DataDirectoryError, match="Take a snapshot"):
            await host.append()
    host = await Host(Text).fill(True)
    for count, kind in enumerate((Stored, Text, Stored), 1):
        host.kind = kind
        assert await host.append() == "abc" + "+" * count


def test_one_method_alone_is_only_logged(caplog):
    class Ship(Text):
        stored_position = (0, 0)
        store_position = fail

    ship = Ship([EMPTY])
    assert with_position(ship) is ship
    assert "needs both" in caplog.text


@pytest.mark.parametrize("kind", [Stored, Skipping])
@pytest.mark.parametrize("is_recovered", [False, True])
async def test_a_repetition_after_a_restart_is_not_run_and_not_called_applied(kind, is_recovered):
    host = Host(kind)
    commands = [envelope.once("1", None, b"a"), envelope.once("2", None, b"!")]
    async with host.run(SessionFSM) as raft:
        await asyncio.gather(*map(raft.apply, commands), return_exceptions=True)
    if is_recovered:
        await host.recover()
    async with host.run(SessionFSM) as raft:
        for command in commands:
            with pytest.raises(CommandError, match=r"no longer known.*refused") as raised:
                await raft.apply(command)
            assert "applied" not in str(raised.value)
    assert host.fsm.text == "a"


@pytest.mark.parametrize("seed", range(3))
def test_full_tables_decide_alike_although_one_member_has_skipped(monkeypatch, seed):
    monkeypatch.setattr(table, "KEYS_SIZE_BYTES_MAX", 4000)
    rng = random.Random(seed)
    logs = []
    for index in range(1, 200):
        command = envelope.once(str(rng.randrange(40)), None, rng.choice([b"abc", b"!" * 900]))
        logs.append(Log(index, 1, LogType.COMMAND, command, b"", index * 50 * 10**9))

    def run(host, entries):
        fsm = SessionFSM(Stored(host.commits))
        StateLoader(host.config, fsm, host.log, None).for_start(None)
        apply_entries(fsm, None, entries, [])
        return fsm.inner.calls

    restarted = Host(members=None)
    assert run(restarted, logs[:100]) + run(restarted, logs) == run(Host(), logs)


@pytest.mark.slow
@pytest.mark.parametrize(("damaged_at", "trailing_logs"), [(-1, 0), (0, 9), (20, 9), (0, 0)])
async def test_a_start_reads_and_checks_only_the_table(tmp_path, damaged_at, trailing_logs):
    host = Host()
    host.config = replace(host.config, trailing_logs=trailing_logs)
    host.snapshots = FileSnapshotStore(tmp_path)
    command = envelope.once("1", None, b"a")
    async with host.run(SessionFSM) as raft:
        for data in (command, b"b" * 600_000):
            await raft.apply(data)
            await raft.snapshot()
    newest = max(tmp_path.rglob("state.bin"))
    state = bytearray(newest.read_bytes())
    state[damaged_at] ^= 1
    newest.write_bytes(state)
    if (damaged_at, trailing_logs) == (0, 0):
        with pytest.raises(CorruptLogError, match="missing"):
            async with host.run(SessionFSM):
                pass
    else:
        async with host.run(SessionFSM) as raft:
            assert await raft.apply(command) == "a"
    assert host.fsm.calls == []


async def test_each_configuration_is_stored_once():
    class Members(Stored):
        def store_configuration(self, index, configuration):
            self.text += "M"

    host = Host(Members)
    assert await host.append() == "M+"
    assert await host.append() == "M++"
    await host.recover()
    assert await host.append() == "M++M+"


@pytest.mark.wide
@with_and_without_snapshot
@pytest.mark.parametrize("kind", [Stored, Skipping])
async def test_the_command_leaves_a_recovery_to_the_application(tmp_path, kind, has_snapshot):
    data = tmp_path / "data"
    host = Host(kind)
    host.log = SqliteStore.open(data, "n1")
    host.snapshots = FileSnapshotStore(data / "snapshots")
    stored_state.bootstrap(host.log, None, ALONE, 1)
    await host.fill(has_snapshot)
    servers = tmp_path / "peers.json"
    servers.write_text('[{"id": "n1", "address": "n1:1"}]')
    line = [sys.executable, "-m", "rafthttp", "recover", "--data-dir", data, "--servers", servers]
    done = await asyncio.to_thread(Program.run, line, capture_output=True, text=True)
    assert done.returncode == 1
    assert "recover_cluster" in done.stderr
    host.log = SqliteStore.open(data, "n1")
    assert await host.append() == "abc+"
    assert host.fsm.calls == ["+"]


@pytest.mark.slow
@pytest.mark.parametrize("later", [b"", b"+"])
async def test_a_follower_stops_at_each_start_if_a_noop_has_replaced_its_last_command(later):
    leader = Host()
    other = Host(name="n2", members=None)
    network = InmemNetwork()
    async with leader.run(network=network) as raft, other.run(network=network):
        await leads(raft)
        await raft.add_nonvoter("n2", "n2:1")
        await raft.apply(b"a")
        await until(lambda: other.fsm.text == "a")
    leader.lose_entries(1)
    other.lose_entries(1)
    leader.commits = [EMPTY]
    async with leader.run(network=network) as raft:
        await leads(raft)
        if later:
            await raft.apply(later)
        for _ in range(2):
            async with other.run(network=network) as follower:
                await until(lambda: follower.failure or other.fsm.calls)
                assert "ahead of the log" in str(follower.failure)
            assert other.fsm.calls == []
        other.commits = [EMPTY]
        async with other.run(network=network):
            text = await raft.apply(b"z")
            await until(lambda: other.fsm.text == text)


def fill_disk():
    with closing(sqlite3.connect(":memory:")) as database:
        database.executescript("PRAGMA max_page_count = 1; CREATE TABLE t (x)")


def wrap_full_disk(_):
    try:
        fill_disk()
    except sqlite3.Error as error:
        raise RuntimeError("of a database library") from error


def hide_full_disk(_):
    try:
        fill_disk()
    finally:
        raise sqlite3.OperationalError("no such savepoint")


@pytest.mark.parametrize("apply", [wrap_full_disk, hide_full_disk])
async def test_a_full_disk_behind_another_exception_loses_no_command(apply):
    host = Host()
    async with host.run(SessionFSM) as raft:
        host.fsm.apply = apply
        with pytest.raises(RaftError):
            await raft.apply(b"a")
        assert "disk is full" in str(raft.failure)
    assert await host.append() == "a+"


def test_an_error_that_the_caller_handles_is_no_cause_of_a_refusal():
    try:
        raise MemoryError
    except MemoryError:
        with pytest.raises(ValueError, match="!"):
            with_position(Stored([EMPTY])).apply(Log(1, 1, LogType.COMMAND, b"!", b"", 1))


@pytest.mark.parametrize("read_commit", [0, 1], ids=["updates no row", "inserts more rows"])
async def test_a_position_that_does_not_come_back_stops_the_server(read_commit):
    class Stuck(Stored):
        def stored_position(self):
            return self.commits[: read_commit + 1][-1][0]

    host = Host(Stuck)
    async with host.run() as raft:
        for _ in range(read_commit):
            await raft.apply(b"a")
        with pytest.raises(RaftError):
            await raft.apply(b"b")
    assert "Stuck has not committed its position" in str(raft.failure)
    host.kind = Stored
    host.commits = [EMPTY]
    assert await host.append() == "a" * read_commit + "b+"


@pytest.mark.parametrize("loses_storage", [False, True])
async def test_a_state_on_disk_starts_after_an_erasure(loses_storage):
    host = Host()
    async with host.run() as raft:
        await raft.apply(b"a")
        assert (await erase(state_owner(raft), lambda: None)).is_state_on_disk
        await raft.apply(b"b")
    if loses_storage:
        host.commits = [EMPTY]
    async with host.run() as raft:
        assert await raft.apply(b"c") == "abc"
    assert ("restore" in host.fsm.calls) == loses_storage
