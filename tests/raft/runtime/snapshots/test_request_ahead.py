"""A member asks for a snapshot, and gets one that covers entries which it has not received."""

import asyncio
import random
from contextlib import asynccontextmanager

import msgpack
import pytest

from harness.waiting import until
from rafthttp import FSM, Config
from rafthttp.raft import MemorySnapshotStore, MemoryStore, NetworkTransport, Raft, TCPStreamLayer

APPEND_ENTRIES = 0
INSTALL_SNAPSHOT = 2
COMMAND = 0
CONFIGURATION = 5


class Reader(FSM):
    def __init__(self):
        self.applied = []
        self.restores = 0

    def apply(self, log):
        self.applied.append(log.index)

    def restore(self, source):
        self.restores += 1


class Leader:
    """Replicates as hashicorp/raft does. Its snapshot is of its present state, as Vault's is."""

    def __init__(self, raft, address, is_voter):
        self.raft = raft
        self.address = address
        self.term = 1
        self.terms = [0]
        self.first_index = 1
        self.next_index = 1
        self.snapshots_sent = 0
        servers = [
            {"Address": "127.0.0.1:1", "ID": "go", "Suffrage": 0},
            {"Address": address, "ID": "py", "Suffrage": 0 if is_voter else 1},
        ]
        self.configuration = msgpack.packb({"Servers": servers}, use_bin_type=False)

    @property
    def last_index(self):
        return len(self.terms) - 1

    def write(self, count):
        self.terms += [self.term] * count

    async def call(self, kind, body=b"", *, is_cut=False, meanwhile=None, **fields):
        fields |= {"Addr": "127.0.0.1:1", "ID": "go", "ProtocolVersion": 3, "Term": self.term}
        reader, writer = await asyncio.open_connection(*self.address.split(":"))
        try:
            writer.write(bytes([kind]) + msgpack.packb(fields, use_bin_type=False))
            if meanwhile is not None:
                await meanwhile()
            writer.write(body)
            if is_cut:
                return None
            unpacker = msgpack.Unpacker(raw=True)
            parts = []
            while len(parts) < 2:
                unpacker.feed(await reader.readexactly(1))
                parts += unpacker
            return parts[1]
        finally:
            writer.close()

    async def send_snapshot(self, index, *, is_cut=False, meanwhile=None):
        self.snapshots_sent += 1
        response = await self.call(
            INSTALL_SNAPSHOT,
            b"st" if is_cut else b"state",
            is_cut=is_cut,
            meanwhile=meanwhile,
            SnapshotVersion=1,
            LastLogIndex=index,
            LastLogTerm=self.term,
            Configuration=self.configuration,
            ConfigurationIndex=1,
            Size=5,
        )
        if not is_cut and response[b"Success"]:
            self.next_index = index + 1
        return response

    def entry(self, index):
        kind, data = (CONFIGURATION, self.configuration) if index == 1 else (COMMAND, b"x")
        return {"Index": index, "Term": self.terms[index], "Type": kind, "Data": data}

    async def send_entries(self):
        response = await self.call(
            APPEND_ENTRIES,
            PrevLogEntry=self.next_index - 1,
            PrevLogTerm=self.terms[self.next_index - 1],
            LeaderCommitIndex=self.last_index,
            Entries=[self.entry(index) for index in range(self.next_index, self.last_index + 1)],
        )
        if response[b"Success"]:
            self.next_index = self.last_index + 1
        else:
            self.next_index = max(min(self.next_index - 1, response[b"LastLog"] + 1), 1)
        return response[b"Success"]

    async def replicate(self):
        for _ in range(10):
            if self.next_index < self.first_index:
                await self.send_snapshot(self.last_index)
            elif await self.send_entries():
                await until(lambda: self.raft.applied_index == self.last_index)
                return
        pytest.fail("the member goes on refusing")

    async def write_until_refused(self):
        """Let the member apply 20 entries, ask for a snapshot, and refuse 2 more."""
        self.write(20)
        await self.replicate()
        self.first_index = self.last_index - 5
        self.raft._driver.snapshots.requested.ask()
        self.write(2)
        assert not await self.send_entries()


@asynccontextmanager
async def following(*, is_voter=False):
    fsm = Reader()
    store = MemorySnapshotStore()
    layer = await TCPStreamLayer.listen("127.0.0.1")
    config = Config(
        "py",
        snapshot_threshold=5,
        trailing_logs=5,
        snapshot_interval=600,
        heartbeat_timeout=600,
        election_timeout=600,
        fast_failover=False,
    )
    raft = await Raft.start(config, fsm, MemoryStore(), store, NetworkTransport(layer))
    try:
        yield Leader(raft, layer.address, is_voter), fsm, store
    finally:
        await raft.shutdown()


async def until_received(leader):
    await until(lambda: leader.raft._driver.snapshots.requested._task is None)


@pytest.mark.slow
@pytest.mark.parametrize("is_voter", [False, True])
async def test_each_request_brings_one_snapshot_and_skips_no_command(is_voter):
    rng = random.Random(1)
    async with following(is_voter=is_voter) as (leader, fsm, store):
        for requests in range(1, 5):
            await leader.write_until_refused()
            leader.write(0 if is_voter else rng.randrange(30))
            await leader.replicate()
            await until_received(leader)
            assert leader.snapshots_sent == requests
            assert store.list()[0].index == leader.last_index
        assert fsm.applied == list(range(2, leader.last_index + 1))
        assert fsm.restores == 0


async def test_a_start_cannot_find_the_snapshot_before_its_entries_are_applied():
    async with following() as (leader, _, store):
        await leader.write_until_refused()
        await leader.send_snapshot(22)
        assert leader.next_index == 23
    assert not store.list()


async def test_a_voter_holds_a_snapshot_that_may_be_uncommitted_before_it_replies(caplog):
    async with following(is_voter=True) as (leader, fsm, store):
        await leader.write_until_refused()
        leader.write(3)
        await leader.send_snapshot(25)
        assert (store.list()[0].index, fsm.restores) == (25, 1)
        await leader.replicate()
        assert leader.snapshots_sent == 1
    assert "replaced the entries 21 to 25" in caplog.text


@pytest.mark.parametrize("index", [20, 22])
async def test_a_leader_that_is_deposed_during_the_transfer_learns_the_new_term(index):
    async with following(is_voter=True) as (leader, _, _):

        async def depose():
            await until(lambda: leader.raft._driver.snapshots.requested._task)
            leader.term = 2
            await leader.call(APPEND_ENTRIES)

        await leader.write_until_refused()
        response = await leader.send_snapshot(index, meanwhile=depose)
        assert (response[b"Term"], response[b"Success"]) == (2, False)


async def test_a_voter_does_not_rely_on_the_commit_index_of_an_earlier_leader():
    async with following(is_voter=True) as (leader, _, store):
        await leader.write_until_refused()
        await leader.call(APPEND_ENTRIES, PrevLogEntry=99, PrevLogTerm=1, LeaderCommitIndex=99)
        leader.term = 2
        await leader.call(APPEND_ENTRIES)
        await leader.send_snapshot(99)
        assert [meta.index for meta in store.list()] == [99]


async def test_the_log_names_the_entries_that_the_leader_has_deleted(caplog):
    async with following() as (leader, fsm, store):
        await leader.write_until_refused()
        leader.first_index = 23
        await leader.replicate()
        await until_received(leader)
        assert (fsm.applied[-1], fsm.restores) == (20, 1)
        assert [meta.index for meta in store.list()] == [22]
    assert "replaced the entries 21 to 22" in caplog.text


async def test_a_snapshot_that_the_member_has_already_ends_the_refusing():
    async with following() as (leader, _, _):
        await leader.write_until_refused()
        await leader.replicate()
        await until_received(leader)
        await leader.write_until_refused()
        await leader.send_snapshot(22)
        assert await leader.send_entries()


async def test_a_broken_transfer_skips_no_command(caplog):
    async with following() as (leader, fsm, _):
        await leader.write_until_refused()
        await leader.send_snapshot(22, is_cut=True)
        await until(lambda: "was not stored" in caplog.text)
        await until_received(leader)
        await leader.replicate()
        assert fsm.applied == list(range(2, 23))


@pytest.mark.parametrize("backup_index", [25, 1000])
async def test_a_backup_that_the_next_leader_lacks_is_deleted(backup_index):
    async with following() as (leader, fsm, store):
        await leader.write_until_refused()
        await leader.send_snapshot(backup_index)
        leader.term = 2
        leader.next_index = 23
        leader.write(10)
        await leader.replicate()
        if backup_index > leader.last_index:
            leader.raft._driver.snapshots.requested.ask()
        await until_received(leader)
        assert not store.list()
        assert fsm.applied == list(range(2, 33))


async def test_the_first_snapshot_of_a_new_member_is_no_warning(caplog):
    async with following() as (leader, fsm, _):
        leader.write(20)
        leader.first_index = 15
        await leader.replicate()
        assert fsm.restores == 1
    assert "could not be saved" not in caplog.text
    assert "replaced the entries" not in caplog.text
