"""The numbered requests of release 0.1 are converted once, and alike on every member."""

import pytest

from rafthttp import Configuration, Server, SessionFSM, SessionRequest
from rafthttp.legacy.first_log_conversion import convert
from rafthttp.member.membership.notes import DIRECTORY_ID
from rafthttp.raft.core.messages import HardState
from rafthttp.raft.errors import DataDirectoryError, StorageError
from rafthttp.raft.runtime.commands.fsm_calls import RefusedCommand
from rafthttp.raft.runtime.log.stored_state import HARD_STATE, encode_hard_state
from rafthttp.raft.storage.memory import MemorySnapshotStore, MemoryStore
from rafthttp.raft.types import Log, LogBatch, LogType, LogWrite
from rafthttp.raft.wire.entries import decode_records, encode_log
from rafthttp.state.sessions import envelope
from rafthttp.state.sessions.first_log import LATER_KEYS, convert_first_log
from tests.legacy.notes import Notes

KEY = b"k" * 16
TIMESTAMP = 1_798_000_000_000
ALONE = Configuration((Server("n1", "127.0.0.1:1"),))


def old_request(sequence, lowest, command):
    return envelope.HEAD.pack(envelope.MAGIC, 1, envelope.REQUEST, KEY, sequence, lowest) + command


def log_of(*commands):
    store = MemoryStore()
    store.set({HARD_STATE: encode_hard_state(HardState(9, None))})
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
    return [note.encode("utf-8", "surrogateescape") for note in fsm.inner.notes]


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
