"""Data from before the first start reaches new members, and founders that may differ are told."""

import asyncio
import copy
import json
import logging
import random
import tempfile
import threading
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace

import pytest
from fastapi import FastAPI

from harness.clocks.virtual_time import in_virtual_time
from harness.servers.in_process import address_of, loopback_listener, served
from harness.waiting import until
from rafthttp import FSM, BytesSnapshot, Node, SessionFSM, recover_cluster
from rafthttp.http.security.secret_files import new_secret, write_secret
from rafthttp.raft import InmemNetwork, InmemTransport, Raft
from rafthttp.raft.errors import (
    ConfigurationChangeError,
    DataDirectoryError,
    Outcome,
    RaftError,
    TimedOutError,
)
from rafthttp.raft.raft import copy_control
from rafthttp.raft.runtime import first_copy, first_state
from rafthttp.raft.runtime.log import stored_state
from rafthttp.raft.runtime.snapshots import new_members
from rafthttp.raft.storage.memory import MemorySnapshotStore, MemoryStore
from rafthttp.raft.storage.snapshot_files import FileSnapshotStore
from rafthttp.raft.types import Configuration, Server, State
from rafthttp.testing.cluster import fast_config

WARNING = "may differ from that of the cluster's first leader"


@pytest.fixture(autouse=True)
def kept(tmp_path, monkeypatch):
    """Return a function that lists the states in kept files, also those in temporary folders."""
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    return lambda kind: {
        str(path): json.loads(path.read_text()) for path in tmp_path.rglob(f"before-{kind}-*")
    }


class InMemory(FSM):
    def __init__(self, text):
        self.text = text
        self.snapshots = 0

    def apply(self, log):
        self.text += log.data.decode()

    def snapshot(self):
        self.snapshots += 1
        return BytesSnapshot(json.dumps(self.text).encode())

    def restore(self, source):
        self.text = json.load(source)


class OnDisk(InMemory):
    def __init__(self, file):
        super().__init__(file["text"])
        self.file = file

    def store_position(self, position):
        self.position = position

    def end_batch(self):
        self.file.update(text=self.text, position=self.position)

    def stored_position(self):
        return self.file.get("position")


class Servers:
    """Servers of `Raft` alone. Each has a file, a log store and a snapshot store."""

    def __init__(self, wrap=lambda fsm: fsm, kind=OnDisk, **founders):
        self.wrap = wrap
        self.kind = kind
        self.network = InmemNetwork()
        self.disks = {}
        self.rafts = {}
        self.fsms = {}
        self.settings = {}
        first = Configuration(tuple(Server(name, f"{name}:1") for name in founders))
        for name, text in founders.items():
            self.new_disk(name, text)
            stored_state.bootstrap(self.disks[name][1], None, first, 1)

    def new_disk(self, name, text=""):
        self.disks[name] = [{"text": text}, MemoryStore(), MemorySnapshotStore()]

    async def __aenter__(self):
        return self

    async def __aexit__(self, *_):
        await self.stop(*self.rafts)

    async def start(self, *names):
        for name in names:
            if name not in self.disks:
                self.new_disk(name)
            file, log, snapshots = self.disks[name]
            self.fsms[name] = self.kind(file)
            transport = InmemTransport(self.network, f"{name}:1")
            fsm = self.wrap(self.fsms[name])
            config = replace(fast_config(name), **self.settings)
            try:
                self.rafts[name] = await Raft.start(config, fsm, log, snapshots, transport)
            except DataDirectoryError:
                await transport.close()
                raise

    async def stop(self, *names):
        for name in names:
            await self.rafts.pop(name).shutdown()

    async def crash(self, name):
        """Start again from what is on disk now, without what a shutdown writes."""
        disk = copy.deepcopy(self.disks[name][:2])
        snapshots = MemorySnapshotStore()
        for meta in self.disks[name][2].list():
            with self.disks[name][2].open(meta.id)[1] as source:
                sink = snapshots.create(
                    meta.index, meta.term, meta.configuration, meta.configuration_index
                )
                sink.write(source.read())
                sink.close()
        await self.stop(name)
        self.disks[name] = [*disk, snapshots]
        await self.start(name)

    async def leader(self):
        def leaders():
            return [raft for raft in self.rafts.values() if raft.state is State.LEADER]

        await until(lambda: leaders() and leaders()[0].applied_index == leaders()[0].last_index)
        return leaders()[0]

    async def add(self, name, method="add_voter"):
        await self.start(name)
        await getattr(await self.leader(), method)(name, f"{name}:1")

    async def append(self, text):
        """Append to the text, and return what each running server then has."""
        index = (await (await self.leader()).apply_log(text.encode())).index
        await until(lambda: all(raft.applied_index >= index for raft in self.rafts.values()))
        return {name: self.fsms[name].text for name in self.rafts}


@pytest.mark.parametrize("wrap", [lambda fsm: fsm, SessionFSM], ids=["plain", "sessions"])
@pytest.mark.parametrize("method", ["add_voter", "add_nonvoter"])
@pytest.mark.parametrize("restarts", [False, True])
@in_virtual_time
async def test_a_new_member_gets_the_rows_of_the_founder(wrap, method, restarts, caplog):
    async with Servers(wrap, n1="old") as servers:
        await servers.start("n1")
        await servers.append("+")
        if restarts:
            await servers.crash("n1")
        servers.new_disk("n2", "?")
        await servers.add("n2", method)
        await servers.add("n3", method)
        assert set((await servers.append("+")).values()) == {"old++"}
        assert len(servers.disks["n1"][2].list()) == 1
        assert servers.fsms["n1"].snapshots == (1 if restarts else 2)  # with the first state's copy
    assert [record for record in caplog.records if record.levelno >= logging.WARNING] == []


@in_virtual_time
async def test_a_member_that_has_joined_passes_the_rows_on():
    async with Servers(n1="old") as servers:
        await servers.start("n1")
        await servers.add("n2")
        await servers.append("+")
        await servers.rafts["n1"].remove_server("n1")
        await servers.stop("n1")
        await servers.add("n3")
        assert await servers.append("+") == {"n2": "old++", "n3": "old++"}


@in_virtual_time
async def test_a_founder_that_joins_again_gets_the_rows_from_a_leader_without_a_snapshot():
    async with Servers(n1="old", n2="old", n3="old") as servers:
        await servers.start("n1", "n2")
        leader = await servers.leader()
        await leader.remove_server("n3")
        await leader.add_nonvoter("n3", "n3:1")
        await leader.leadership_transfer()
        servers.new_disk("n3")
        await servers.start("n3")
        assert set((await servers.append("+")).values()) == {"old+"}


@pytest.mark.parametrize("seed", range(24))
@in_virtual_time
async def test_a_crash_at_any_point_of_a_join_loses_no_row(seed):
    rng = random.Random(seed)
    async with Servers(n1="old") as servers:
        await servers.start("n1", "n2")
        leader = await servers.leader()
        for _ in range(rng.randrange(3)):
            await leader.barrier()
        adding = asyncio.ensure_future(leader.add_voter("n2", "n2:1"))
        for _ in range(rng.randrange(1, 3)):
            await asyncio.sleep(rng.uniform(0, 0.002 * 1.25**seed))
            await servers.crash(rng.choice(["n1", "n1", "n2"]))
        await asyncio.gather(adding, return_exceptions=True)
        await (await servers.leader()).add_voter("n2", "n2:1")
        assert await servers.append("+") == {"n1": "old+", "n2": "old+"}


@in_virtual_time
async def test_a_leader_that_crashed_in_its_snapshot_takes_one_without_the_new_voter(monkeypatch):
    # As if another leader had added the voter.
    monkeypatch.setattr(new_members.NewMembers, "needs_first_snapshot", False)
    async with Servers(n1="old") as servers:
        await servers.start("n1", "n2")
        leader = await servers.leader()
        await leader.barrier()
        await leader.barrier()  # the commit index of this one is not stored yet
        servers.fsms["n1"].snapshot = lambda: 1 / 0
        adding = asyncio.ensure_future(leader.add_voter("n2", "n2:1", force=True, timeout=0.5))
        await servers.stop("n2")
        with pytest.raises(RaftError):
            await adding
        await servers.crash("n1")
        await servers.start("n2")
        assert await servers.append("+") == {"n1": "old+", "n2": "old+"}


@pytest.mark.wide
@pytest.mark.parametrize("trouble", ["fails twice", "is silent for minutes"])
@in_virtual_time
async def test_a_new_member_waits_for_the_snapshot(trouble):
    class Troubled(BytesSnapshot):
        def persist(self, sink):
            if trouble == "is silent for minutes":
                asyncio.get_running_loop().block_thread(200)
            elif len(taken) < 3:
                raise OSError("the disk is full")
            super().persist(sink)

    def snapshot():
        taken.append(Troubled(b'"old"'))
        return taken[-1]

    taken = []
    async with Servers(n1="old") as servers:
        await servers.start("n1")
        servers.fsms["n1"].snapshot = snapshot
        await servers.add("n2", "add_nonvoter")
        await asyncio.sleep(10 if trouble == "fails twice" else 210)
        assert await servers.append("+") == {"n1": "old+", "n2": "old+"}
    assert len(taken) == (3 if trouble == "fails twice" else 1)


@pytest.mark.parametrize("lacking", ["method", "store"])
@in_virtual_time
async def test_a_member_that_can_get_no_snapshot_joins_with_a_warning(lacking, caplog):
    class WithoutSnapshots(OnDisk):
        snapshot = FSM.snapshot

    async with Servers(kind=WithoutSnapshots if lacking == "method" else OnDisk, n1="") as servers:
        servers.new_disk("n2")
        if lacking == "store":
            servers.disks["n2"][2] = None
        await servers.start("n1")
        await servers.add("n2")
        assert await servers.append("+") == {"n1": "+", "n2": "+"}
    assert "n2 gets the whole log" in caplog.text
    assert (WARNING in caplog.text) == (lacking == "method")  # else both are known to begin empty


class FullDisk(OnDisk):
    def snapshot(self):
        return self

    def persist(self, sink):
        raise OSError(28, "No space left on device")

    def release(self):
        pass


class RaisingStub(OnDisk):
    def restore(self, source):
        raise NotImplementedError


class SilentStub(OnDisk):
    def restore(self, source):
        pass


class FailingRestore(OnDisk):
    def restore(self, source):
        raise ValueError(source.read())


def slow_snapshot(seconds):
    class Slow(BytesSnapshot):
        def persist(self, sink):
            asyncio.get_running_loop().block_thread(seconds)
            super().persist(sink)

    return lambda: Slow(b'"old"')


@pytest.mark.parametrize("wrap", [lambda fsm: fsm, SessionFSM], ids=["plain", "sessions"])
@pytest.mark.parametrize("kind", [RaisingStub, SilentStub])
@in_virtual_time
async def test_a_second_voter_joins_from_the_log_if_restore_is_a_stub(kind, wrap, caplog):
    async with Servers(wrap, kind, n1="") as servers:
        servers.settings = {"trailing_logs": 1}
        await servers.start("n1")
        await servers.append("+")
        await servers.start("n2")
        leader = await servers.leader()
        await leader.add_voter("n2", "n2:1", timeout=3)
        assert await servers.append("+") == {"n1": "++", "n2": "++"}
        await servers.crash("n2")
        assert await servers.append("+") == {"n1": "+++", "n2": "+++"}
        await (await servers.leader()).remove_server("n2", timeout=1)
    assert caplog.text.count("n2 gets the whole log") == 1
    assert WARNING not in caplog.text


@pytest.mark.parametrize("kind", [RaisingStub, SilentStub])
@in_virtual_time
async def test_a_state_on_disk_without_a_position_joins_from_the_log_too(kind, caplog):
    class WithoutPosition(kind):
        stored_position = None
        store_position = None
        end_batch = FSM.end_batch

    async with Servers(kind=WithoutPosition, n1="") as servers:
        servers.settings = {"no_snapshot_restore_on_start": True}
        await servers.start("n1")
        await servers.append("+")
        await servers.start("n2")
        await servers.rafts["n1"].add_voter("n2", "n2:1", timeout=3)
        assert await servers.append("+") == {"n1": "++", "n2": "++"}
    assert "n2 gets the whole log" in caplog.text


@in_virtual_time
async def test_a_founder_that_has_never_answered_gets_a_fresh_snapshot():
    async with Servers(n1="old", n2="old", n3="") as servers:
        await servers.start("n1", "n2")
        await servers.append("+")
        (await servers.leader())._driver.sender.new_members.is_fresh = lambda: True
        await servers.start("n3")
        assert set((await servers.append("+")).values()) == {"old++"}


@pytest.mark.slow
@pytest.mark.parametrize(("name", "method"), [("n1", "snapshot"), ("n2", "restore")])
@in_virtual_time
async def test_a_new_member_waits_until_its_snapshot_works(name, method):
    async with Servers(n1="old") as servers:
        await servers.start("n1", "n2")
        setattr(servers.fsms[name], method, lambda *_: 1 / 0)
        await (await servers.leader()).add_nonvoter("n2", "n2:1")
        await asyncio.sleep(20)
        assert servers.rafts["n2"].last_index == 0
        delattr(servers.fsms[name], method)
        await servers.rafts["n1"].wait_caught_up("n2", timeout=30)
        assert await servers.append("+") == {"n1": "old+", "n2": "old+"}


@in_virtual_time
async def test_a_second_voter_is_refused_while_its_snapshot_fails():
    async with Servers(n1="old") as servers:
        await servers.start("n1", "n2")
        leader = await servers.leader()
        servers.fsms["n1"].snapshot = FullDisk({"text": ""}).snapshot
        with pytest.raises(ConfigurationChangeError, match="No space left") as raised:
            await leader.add_voter("n2", "n2:1", timeout=3)
        assert raised.value.outcome is Outcome.DEFINITE
        await leader.apply(b"+", timeout=0.1)
        del servers.fsms["n1"].snapshot
        await leader.add_voter("n2", "n2:1", timeout=3)
        assert await servers.append("+") == {"n1": "old++", "n2": "old++"}


@pytest.mark.parametrize(("name", "method"), [("n1", "snapshot"), ("n2", "restore")])
@in_virtual_time
async def test_one_failure_costs_a_second_voter_no_rows(name, method):
    async with Servers(n1="old") as servers:
        await servers.start("n1", "n2")

        def fail_once(*_):
            delattr(servers.fsms[name], method)
            raise OSError("the disk is full")

        setattr(servers.fsms[name], method, fail_once)
        await (await servers.leader()).add_voter("n2", "n2:1")
        assert await servers.append("+") == {"n1": "old+", "n2": "old+"}


@in_virtual_time
async def test_a_new_member_stops_if_a_failing_restore_has_changed_its_state():
    class Damaging(OnDisk):
        def restore(self, source):
            self.text = "half"
            raise ValueError

    async with Servers(kind=Damaging, n1="old") as servers:
        await servers.start("n1")
        await servers.add("n2", "add_nonvoter")
        await until(lambda: servers.rafts["n2"].failure)


@in_virtual_time
async def test_a_restore_that_reads_nothing_gets_the_snapshot_if_the_log_is_cut():
    async with Servers(kind=SilentStub, n1="") as servers:
        servers.settings = {"trailing_logs": 0}
        await servers.start("n1")
        await servers.append("+")
        await servers.rafts["n1"].snapshot()
        await servers.add("n2")
        assert servers.rafts["n2"].last_index == servers.rafts["n1"].last_index


@in_virtual_time
async def test_a_sole_voter_commits_while_it_writes_the_snapshot_for_a_second():
    async with Servers(n1="old") as servers:
        await servers.start("n1", "n2")
        leader = await servers.leader()
        servers.fsms["n1"].snapshot = slow_snapshot(3)
        with pytest.raises(TimedOutError, match="still being written") as raised:
            await leader.add_voter("n2", "n2:1", timeout=1)
        assert raised.value.outcome is Outcome.DEFINITE
        await leader.apply(b"+", timeout=0.1)
        await leader.add_voter("n2", "n2:1", timeout=3)
        assert await servers.append("+") == {"n1": "old++", "n2": "old++"}


@pytest.mark.parametrize("limit", ["_SILENT_SECONDS", "_URGENT_WAIT_SECONDS"])
@in_virtual_time
async def test_a_voter_gets_the_rows_however_long_persist_takes(limit, monkeypatch):
    monkeypatch.setattr(new_members, limit, 1.0)
    async with Servers(n1="old") as servers:
        await servers.start("n1", "n2")
        leader = await servers.leader()
        servers.fsms["n1"].snapshot = slow_snapshot(5)
        if limit == "_URGENT_WAIT_SECONDS":  # as if another leader had added the voter
            monkeypatch.setattr(new_members.NewMembers, "needs_first_snapshot", False)
        await leader.add_voter("n2", "n2:1", timeout=20)
        assert await servers.append("+") == {"n1": "old+", "n2": "old+"}


@pytest.mark.parametrize("wrap", [lambda fsm: fsm, SessionFSM], ids=["plain", "sessions"])
@in_virtual_time
async def test_the_rows_of_a_new_member_are_kept_in_a_file(wrap, tmp_path, caplog):
    async with Servers(wrap, n1="") as servers:
        servers.new_disk("n2", "the only copy")
        servers.disks["n2"][2] = FileSnapshotStore(tmp_path)
        await servers.start("n1")
        await servers.add("n2")
        assert await servers.append("+") == {"n1": "+", "n2": "+"}
    (kept,) = tmp_path.glob("before-join-*")
    assert kept.read_text() == '"the only copy"'
    (warning,) = [record for record in caplog.records if record.levelno >= logging.WARNING]
    assert str(kept) in warning.getMessage()
    assert len(FileSnapshotStore(tmp_path).list()) == 1


@pytest.mark.parametrize("third", ["old", "other", ""])
@pytest.mark.parametrize("third_is_bootstrapped", [True, False])
@in_virtual_time
async def test_a_late_founder_keeps_its_rows_and_warns_if_they_differ(
    third, third_is_bootstrapped, caplog
):
    async with Servers(n1="old", n2="old", n3=third) as servers:
        await servers.start("n1", "n2")
        await servers.append("+")
        if third_is_bootstrapped:
            await servers.add("n4", "add_nonvoter")
        else:
            servers.new_disk("n3", third)
        await servers.start("n3")
        texts = await servers.append("+")
        assert texts.pop("n3") == f"{third}++"
        assert set(texts.values()) == {"old++"}
    warned = [record.args[0] for record in caplog.records if WARNING in record.getMessage()]
    assert warned == ([] if third == "old" else ["n3"])


@pytest.mark.wide
async def test_founders_start_although_persist_hangs(monkeypatch, caplog):
    class Hanging(OnDisk):
        def snapshot(self):
            taken.append(self)
            return self

        def persist(self, sink):
            may_end.wait()

        def release(self):
            released.append(self)

    monkeypatch.setattr(first_state, "PERSIST_SECONDS", 0.01)
    may_end = threading.Event()
    taken = []
    released = []
    async with Servers(kind=Hanging, n1="old", n2="old") as servers:
        try:
            await servers.start("n1", "n2")
            await until(lambda: "could not be compared" in caplog.text)
        finally:
            may_end.set()
    assert len(released) == len(taken) >= 2


async def replace_file(servers, name, text=""):
    await servers.stop(name)
    servers.disks[name][0] = {"text": text}
    await servers.start(name)


@pytest.mark.slow
@pytest.mark.parametrize("wrap", [lambda fsm: fsm, SessionFSM], ids=["plain", "sessions"])
@pytest.mark.parametrize(("size", "commands"), [(1, 2), (3, 0), (3, 2)])
@pytest.mark.parametrize(
    "replacement", ["", "old", "no rows, but the many tables of a new release"]
)
@in_virtual_time
async def test_a_founder_gets_its_rows_back_if_its_file_is_gone(wrap, size, commands, replacement):
    names = ["n1", "n2", "n3"][:size]
    async with Servers(wrap, **dict.fromkeys(names, "old")) as servers:
        await servers.start(*names)
        await until(lambda: servers.rafts["n1"].applied_index >= 2)
        for _ in range(commands):
            await servers.append("+")
        await replace_file(servers, "n1", replacement)
        assert servers.disks["n1"][2].list() == []
        await servers.crash("n1")
        await servers.add("n4")
        assert set((await servers.append("+")).values()) == {"old+" + commands * "+"}


@pytest.mark.parametrize("seed", range(8))
@in_virtual_time
async def test_a_founder_loses_no_row_with_its_file_after_an_early_crash(seed):
    async with Servers(n1="old", n2="old") as servers:
        await servers.start("n1", "n2")
        await until(lambda: servers.disks["n1"][1].last_index() >= 2)
        await asyncio.sleep(random.Random(seed).uniform(0, 0.001 * 2**seed))
        servers.disks["n1"][0] = {"text": ""}
        await servers.crash("n1")
        assert await servers.append("+") == {"n1": "old+", "n2": "old+"}


@in_virtual_time
async def test_a_recovery_without_the_file_has_the_first_rows():
    async with Servers(n1="old") as servers:
        await servers.start("n1")
        await servers.append("+")
    _, log, snapshots = servers.disks["n1"]
    fsm = OnDisk({"text": ""})
    alone = Configuration((Server("n1", "n1:1"),))
    await recover_cluster(fast_config("n1"), fsm, log, snapshots, alone)
    assert fsm.text == "old+"


@in_virtual_time
async def test_a_first_start_fails_with_its_persist():
    async with Servers(kind=FullDisk, n1="old") as servers:
        with pytest.raises(DataDirectoryError, match=r"first state.*No space left"):
            await servers.start("n1")
        servers.kind = OnDisk
        await servers.start("n1")
        await servers.append("+")
        await replace_file(servers, "n1")
        assert await servers.append("+") == {"n1": "old++"}


@in_virtual_time
async def test_a_failing_persist_before_the_first_command_leaves_the_first_state():
    async with Servers(n1="old") as servers:
        await servers.start("n1")
        await servers.leader()
        servers.kind = FullDisk
        with pytest.raises(DataDirectoryError, match="snapshot or persist has failed"):
            await replace_file(servers, "n1", "old")
        servers.kind = OnDisk
        await servers.start("n1")
        await servers.append("+")
        await replace_file(servers, "n1")
        assert await servers.append("+") == {"n1": "old++"}


class WithoutSnapshot(OnDisk):
    snapshot = FSM.snapshot


@pytest.mark.parametrize("kind", [WithoutSnapshot, RaisingStub, SilentStub])
@pytest.mark.parametrize("empty_again", ["id 1", "id 2"])
@in_virtual_time
async def test_a_state_that_began_empty_needs_no_restore_if_its_file_is_gone(kind, empty_again):
    async with Servers(kind=kind, n1="id 1") as servers:
        servers.disks["n1"][2] = None
        await servers.start("n1")
        await servers.append("+")
        await replace_file(servers, "n1", empty_again)
        assert await servers.append("+") == {"n1": f"{empty_again}++"}


@pytest.mark.parametrize("kind", [RaisingStub, SilentStub])
@in_virtual_time
async def test_a_founder_without_restore_warns_if_its_file_is_gone(kind, caplog):
    async with Servers(kind=kind, n1="old") as servers:
        await servers.start("n1")
        await servers.append("+")
        await replace_file(servers, "n1")
        assert "put a copy of that database" in caplog.text
        await replace_file(servers, "n1", "old")
        assert await servers.append("+") == {"n1": "old++"}


@in_virtual_time
async def test_a_founder_does_not_start_on_half_a_restore():
    class Halfway(OnDisk):
        def restore(self, source):
            self.text = "half"
            raise ValueError

    async with Servers(kind=Halfway, n1="old") as servers:
        await servers.start("n1")
        await servers.append("+")
        with pytest.raises(DataDirectoryError, match=r"before-rebuild-\w+\.bin has what"):
            await replace_file(servers, "n1")


@pytest.mark.parametrize("kind", [FullDisk, FailingRestore])
@pytest.mark.parametrize("cure", ["original", "program"])
@in_virtual_time
async def test_a_founder_does_not_start_without_its_first_rows(kind, cure):
    async with Servers(n1="old") as servers:
        await servers.start("n1")
        await servers.append("+")
        servers.kind = kind
        with pytest.raises(DataDirectoryError, match="cannot get the state of its first start"):
            await replace_file(servers, "n1", "other")
        assert servers.disks["n1"][0] == {"text": "other"}
        servers.kind = OnDisk
        if cure == "original":
            servers.disks["n1"][0] = {"text": "old"}
        await servers.start("n1")
        assert await servers.append("+") == {"n1": "old++"}


@in_virtual_time
async def test_a_founder_does_not_replace_a_file_of_which_it_can_keep_no_copy(monkeypatch):
    async with Servers(n1="old") as servers:
        await servers.start("n1")
        await servers.append("+")
        monkeypatch.setattr(FileSnapshotStore, "keep_file", lambda *_: 1 / 0)
        with pytest.raises(DataDirectoryError, match="no copy"):
            await replace_file(servers, "n1", "other")
        assert servers.disks["n1"][0] == {"text": "other"}


@pytest.mark.parametrize("trouble", ["large", "slow"])
@pytest.mark.parametrize("has_snapshot", [True, False])
@in_virtual_time
async def test_a_large_first_state_is_kept_in_a_snapshot(
    trouble, has_snapshot, monkeypatch, caplog
):
    class Slow(OnDisk):
        def snapshot(self):
            return slow_snapshot(0.2)() if self.text else super().snapshot()

    if trouble == "large":
        monkeypatch.setattr(first_copy, "_SIZE_BYTES_MAX", len('"++"'))
    else:
        monkeypatch.setattr(first_state, "PERSIST_SECONDS", 0.1)
        monkeypatch.setattr(first_copy, "PERSIST_SECONDS", 0.1)
    async with Servers(kind=OnDisk if trouble == "large" else Slow, n1="old") as servers:
        await servers.start("n1")
        await until(servers.disks["n1"][2].list)
        await servers.append("+")
        if has_snapshot:
            await replace_file(servers, "n1")
        else:
            servers.disks["n1"][2] = MemorySnapshotStore()
            with pytest.raises(DataDirectoryError, match="its snapshot is missing"):
                await replace_file(servers, "n1")
            servers.disks["n1"][0] = {"text": "old"}
            await servers.start("n1")
        assert await servers.append("+") == {"n1": "old++"}
    assert ("put a copy of that database" in caplog.text) != has_snapshot


@pytest.fixture(params=["small", "large"])
def begin(request, monkeypatch, tmp_path):
    """Return a function that starts n1, and waits until it has stored its first state."""

    async def begin(servers, store="files"):
        if store == "files":
            servers.disks["n1"][2] = FileSnapshotStore(tmp_path)
        await servers.start("n1")
        await servers.leader()
        if request.param == "large":
            await until(servers.disks["n1"][2].list)

    if request.param == "large":
        monkeypatch.setattr(first_copy, "_SIZE_BYTES_MAX", len('"++"'))
    return begin


@pytest.mark.parametrize("wrap", [lambda fsm: fsm, SessionFSM], ids=["plain", "sessions"])
@pytest.mark.parametrize("store", ["files", "memory"])
@pytest.mark.parametrize("text", ["", "new", "many more rows"])
@pytest.mark.parametrize("then", ["joins", "is lost"])
@in_virtual_time
async def test_a_file_that_is_replaced_before_the_first_command_is_the_first_state(
    begin, wrap, store, text, then, kept, caplog
):
    async with Servers(wrap, n1="old") as servers:
        await begin(servers, store)
        await replace_file(servers, "n1", text)
        ((path, earlier),) = kept("change").items()
        assert earlier == "old"
        assert path in caplog.text
        assert len(servers.disks["n1"][2].list()) <= 1
        assert await servers.append("+") == {"n1": f"{text}+"}
        if then == "joins":
            await servers.add("n2")
        else:
            await replace_file(servers, "n1")
        assert set((await servers.append("+")).values()) == {f"{text}++"}


@in_virtual_time
async def test_a_file_that_is_edited_before_the_first_command_reaches_a_new_member(begin):
    async with Servers(n1="old") as servers:
        await begin(servers)
        await servers.stop("n1")
        servers.disks["n1"][0]["text"] = "new"
        await servers.start("n1")
        await servers.add("n2")
        assert await servers.append("+") == {"n1": "new+", "n2": "new+"}


@in_virtual_time
async def test_a_restart_before_the_first_command_changes_nothing(begin, kept, caplog):
    async with Servers(SessionFSM, n1="old") as servers:
        await begin(servers)
        snapshots = servers.disks["n1"][2].list()
        await servers.stop("n1")
        await servers.start("n1")
        assert servers.disks["n1"][2].list() == snapshots
    assert kept("*") == {}
    assert [record for record in caplog.records if record.levelno >= logging.WARNING] == []


@pytest.mark.parametrize("store", ["files", "memory"])
@pytest.mark.parametrize("text", ["?", "many more rows"])
@pytest.mark.parametrize("reason", ["command", "member"])
@in_virtual_time
async def test_a_file_that_is_replaced_too_late_is_kept(begin, store, text, reason, kept, caplog):
    async with Servers(n1="old") as servers:
        await begin(servers, store)
        await (servers.append("+") if reason == "command" else servers.add("n2", "add_nonvoter"))
        await replace_file(servers, "n1", text)
        assert (await servers.append("+"))["n1"] == ("old++" if reason == "command" else "old+")
    ((path, replaced),) = kept("rebuild").items()
    assert replaced == text
    (warning,) = [line for line in caplog.messages if path in line]
    assert "To begin anew" in warning
    assert "is empty" not in caplog.text


@in_virtual_time
async def test_a_founder_of_an_earlier_release_warns_if_its_file_is_gone(caplog):
    async with Servers(n1="old") as servers:
        await servers.start("n1")
        await servers.append("+")
        servers.disks["n1"][1].set({first_copy.FIRST_STATE: None})
        await replace_file(servers, "n1", "old")
        assert "existing database" in caplog.text
        assert await servers.append("+") == {"n1": "old++"}


@pytest.mark.parametrize("trouble", ["no store", "snapshot", "restore"])
@in_virtual_time
async def test_a_state_in_memory_with_other_bytes_soon_joins_from_the_log(trouble, caplog):
    async with Servers(kind=lambda _: InMemory(""), n1="") as servers:
        if trouble == "no store":
            servers.disks["n1"][2] = None
        for name in ("n1", "n2"):
            await servers.start(name)
            copy_control(servers.rafts[name]).began_with(name.encode())
        if trouble != "no store":
            setattr(servers.fsms["n1" if trouble == "snapshot" else "n2"], trouble, lambda: 1 / 0)
        await servers.leader()
        await servers.rafts["n1"].add_voter("n2", "n2:1", timeout=3)
        assert await servers.append("+") == {"n1": "+", "n2": "+"}
    (warning,) = [line for line in caplog.messages if WARNING in line]
    assert warning.index("harmless") < warning.index(WARNING)


@in_virtual_time
async def test_a_silent_persist_is_reported_after_30_seconds(caplog):
    async with Servers(n1="old") as servers:
        await servers.start("n1")
        leader = await servers.leader()
        servers.fsms["n1"].snapshot = slow_snapshot(35)
        began = asyncio.get_running_loop().time()
        with pytest.raises(RaftError, match="written nothing for 30 s"):
            await leader.snapshot(timeout=60)
        assert 30 <= asyncio.get_running_loop().time() - began < 32
        await until(servers.disks["n1"][2].list)
    assert "written nothing for 30 s" in caplog.text


@asynccontextmanager
async def nodes_in(directory, count):
    """Yield a function that starts a node with the first `listed` addresses as its members."""
    write_secret(directory / "secret", new_secret())
    async with AsyncExitStack() as stack:
        listeners = [stack.enter_context(loopback_listener()) for _ in range(count)]
        addresses = [address_of(listener) for listener in listeners]

        @asynccontextmanager
        async def run(number, fsm, listed):
            node = Node(
                fsm,
                address=addresses[number],
                members=addresses[:listed],
                data_dir=directory / str(number),
                secret_file=directory / "secret",
            )
            async with served(node.mount(FastAPI()), listeners[number].dup()):
                yield node

        yield run


def on_disk(text):
    return OnDisk({"text": text})


@pytest.mark.slow
@pytest.mark.parametrize("make", [on_disk, InMemory])
async def test_a_node_that_joins_gets_the_first_state(make, tmp_path, caplog):
    founder = make("old")
    async with nodes_in(tmp_path, 2) as run:
        async with run(0, founder, 1) as node:
            await node.apply(b"+", timeout=60)
        again = OnDisk(founder.file) if make is on_disk else InMemory("old")
        async with run(0, again, 2), run(1, make(""), 2) as node:
            await node.linearizable(timeout=60)
            assert node.state.text == "old+"
    assert WARNING not in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize("make", [on_disk, InMemory])
async def test_nodes_that_form_a_cluster_keep_different_states_and_warn(make, tmp_path, caplog):
    async with (
        nodes_in(tmp_path, 2) as run,
        run(0, make("old"), 2) as first,
        run(1, make(""), 2) as second,
    ):
        await first.linearizable(timeout=60)
        await second.linearizable(timeout=60)
        assert (first.state.text, second.state.text) == ("old", "")
    assert caplog.text.count(WARNING) == 1
