"""Every snapshot that the library takes of a state machine is released once, on its own thread."""

import asyncio
import io
import json
import threading
from contextlib import asynccontextmanager, suppress
from dataclasses import replace

import pytest

from harness.waiting import until
from rafthttp import FSM, Node, SessionFSM, recover_cluster
from rafthttp.raft import InmemNetwork, InmemTransport, Raft
from rafthttp.raft.errors import RaftError, SnapshotError
from rafthttp.raft.fsm import CaptureLostError
from rafthttp.raft.raft import copy_control
from rafthttp.raft.runtime.log import stored_state
from rafthttp.raft.storage.memory import MemorySnapshotStore, MemoryStore
from rafthttp.raft.storage.protocols import SnapshotMeta
from rafthttp.raft.types import Configuration, Server, State
from rafthttp.state.sessions import fsm as sessions
from rafthttp.testing import simulate
from rafthttp.testing.cluster import fast_config

ALONE = Configuration((Server("n1", "n1:1"),))


class Snapshot:
    def __init__(self, fsm):
        self.fsm = fsm
        self.data = json.dumps(fsm.count).encode()
        self.thread = threading.current_thread()
        self.released_on = []

    def persist(self, sink):
        assert not self.released_on
        self.fsm.hooks["persist"]()
        sink.write(self.data)

    def release(self):
        self.released_on.append(threading.current_thread())
        self.fsm.hooks["release"]()


class InMemory(FSM):
    def __init__(self, taken):
        self.count = 0
        self.taken = taken
        self.hooks = dict.fromkeys(("snapshot", "persist", "release"), lambda: None)

    def apply(self, log):
        self.count += 1

    def snapshot(self):
        self.hooks["snapshot"]()
        self.taken.append(Snapshot(self))
        return self.taken[-1]

    def restore(self, source):
        self.count = json.load(source)


class OnDisk(InMemory):
    position = None

    def store_position(self, position):
        self.position = position

    def stored_position(self):
        return self.position


class Member:
    def __init__(self, kind, wrap):
        self.taken = []
        self.fsm = kind(self.taken)
        self.wrap = wrap
        self.log = MemoryStore()
        self.store = MemorySnapshotStore()
        stored_state.bootstrap(self.log, None, ALONE, 1)

    @asynccontextmanager
    async def run(self):
        transport = InmemTransport(InmemNetwork(), "n1:1")
        config = replace(fast_config("n1"), heartbeat_timeout=0.02, leader_lease_timeout=0.02)
        raft = await Raft.start(config, self.wrap(self.fsm), self.log, self.store, transport)
        try:
            await until(lambda: raft.state is State.LEADER and raft.commit_index > 1)
            await raft.apply(b"+")
            yield raft
        finally:
            await raft.shutdown()


def assert_released(taken):
    assert taken
    assert [snapshot.released_on for snapshot in taken] == [[one.thread] for one in taken]


@pytest.fixture(params=["in memory", "on disk", "on disk, with sessions"])
def member(request):
    kind = InMemory if request.param == "in memory" else OnDisk
    return Member(kind, SessionFSM if "sessions" in request.param else lambda fsm: fsm)


def failing(error):
    def fail(*_):
        raise error

    return fail


async def take_copy(raft):
    (await copy_control(raft).capture()).close()


async def restore_backup(raft):
    await raft.restore(SnapshotMeta("x", 7, 1, ALONE, 1, 1), io.BytesIO(b"7"))


ways = pytest.mark.parametrize("take", [Raft.snapshot, take_copy, restore_backup])


@ways
@pytest.mark.parametrize("fault", [None, "persist", "lost capture", "release", "no sink"])
async def test_a_snapshot_is_released_whatever_fails(member, take, fault):
    def fill_disk():
        member.store.create = failing(OSError("the disk is full"))

    hooks = {
        None: {},
        "persist": {"persist": failing(SystemExit())},
        "lost capture": {"persist": failing(CaptureLostError())},
        "release": {"release": failing(ValueError())},
        "no sink": {"snapshot": fill_disk},
    }
    async with member.run() as raft:
        member.fsm.hooks.update(hooks[fault])
        with suppress(SnapshotError):
            await take(raft)
    assert_released(member.taken)


@ways
@pytest.mark.parametrize("during", ["snapshot", "persist"])
@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_a_snapshot_is_released_after_a_shutdown(member, take, during, is_cancelled):
    has_begun = threading.Event()
    may_end = threading.Event()
    async with member.run() as raft:
        member.fsm.hooks[during] = lambda: (has_begun.set(), may_end.wait(30))
        taking = asyncio.ensure_future(take(raft))
        await until(has_begun.is_set)
        if is_cancelled:
            taking.cancel()
        stopping = asyncio.ensure_future(raft.shutdown())
        await until(lambda: all(w._finished for w in raft._driver.snapshots.workers.running()))
        may_end.set()
        await stopping
    taking.cancel()
    with suppress(RaftError, asyncio.CancelledError):
        await taking
    assert_released(member.taken)


@pytest.mark.parametrize("fails", [False, True])
async def test_a_recovery_releases_its_snapshot(member, fails):
    async with member.run():
        pass
    if fails:
        member.store.create = failing(OSError("the disk is full"))
    with suppress(OSError):
        fsm = member.wrap(member.fsm)
        await recover_cluster(fast_config("n1"), fsm, member.log, member.store, ALONE)
    assert_released(member.taken)


def test_sessions_release_the_inner_snapshot_if_their_table_cannot_be_copied(monkeypatch):
    taken = []
    monkeypatch.setattr(sessions, "TableSnapshot", failing(MemoryError()))
    with pytest.raises(MemoryError):
        SessionFSM(InMemory(taken)).snapshot()
    assert_released(taken)


@pytest.mark.parametrize("fails", [False, True])
async def test_a_node_releases_the_snapshot_of_its_initial_state(fails):
    fsm = InMemory([])
    if fails:
        fsm.hooks["persist"] = failing(ValueError())
    async with Node(fsm):
        assert_released(fsm.taken)


def test_a_simulation_that_fails_releases_the_snapshot_that_it_has_begun():
    class Differs(InMemory):
        def apply(self, log):
            return any(not snapshot.released_on for snapshot in self.taken)

    taken = []
    with pytest.raises(AssertionError):
        simulate(lambda: Differs(taken), lambda _: b"+")
    assert_released(taken)
