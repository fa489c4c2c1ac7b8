"""The file of a backup, and the stores that are restored from it."""

import asyncio
import gzip
import hashlib
import io
import tarfile
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path

import pytest

from harness.processes.program import Program
from rafthttp import Configuration, Server, ServerAddress, ServerID
from rafthttp.member.operations.backups import describe
from rafthttp.raft import (
    BackupInfo,
    MemorySnapshotStore,
    MemoryStore,
    SnapshotMeta,
    has_existing_state,
    read_backup,
    restore_backup,
)
from rafthttp.raft.errors import CantBootstrapError, CorruptSnapshotError
from rafthttp.raft.offline.backup_file import write_backup

N1 = Server(ServerID("n1"), ServerAddress("a:1"))


def a_backup(state: bytes = b"the state", index: int = 7) -> bytes:
    async def pieces() -> AsyncIterator[bytes]:
        yield state

    file, meta = io.BytesIO(), SnapshotMeta("id", index, 2, Configuration((N1,)), 1, len(state))
    asyncio.run(write_backup(file, describe(meta, "old"), pieces()))
    return file.getvalue()


def read(data: bytes) -> tuple[BackupInfo, bytes]:
    state = bytearray()
    return read_backup(io.BytesIO(data), lambda _, piece: state.extend(piece)), bytes(state)


@pytest.mark.parametrize("size", [0, 512, 600_001])
def test_tar_unpacks_a_backup(tmp_path: Path, size: int) -> None:
    state = b"x" * size
    Program.run(["tar", "xzf", "-"], input=a_backup(state), cwd=tmp_path, check=True)
    assert (tmp_path / "state.bin").read_bytes() == state == read(a_backup(state))[1]
    for name in ("meta.json", "state.bin"):
        checksum = hashlib.sha256((tmp_path / name).read_bytes()).hexdigest()
        assert f"{checksum}  {name}\n" in (tmp_path / "SHA256SUMS").read_text()


def test_a_backup_with_the_fields_of_go_is_read() -> None:
    files = {
        "meta.json": b'{"Version":1,"ID":"2-9-1","Index":9,"Term":2,"Peers":"kaNhOjE=",'
        b'"Configuration":{"Servers":[{"Suffrage":0,"ID":"g1","Address":"a:1"}]},'
        b'"ConfigurationIndex":1,"Size":2}\n',
        "state.bin": b"go",
    }
    sums = [f"{hashlib.sha256(data).hexdigest()}  {name}\n" for name, data in files.items()]
    files["SHA256SUMS"] = "".join(reversed(sums)).encode()
    with tarfile.open(fileobj=(file := io.BytesIO()), mode="w:gz") as archive:
        for name, data in files.items():
            head = tarfile.TarInfo(name)
            head.size = len(data)
            archive.addfile(head, io.BytesIO(data))
    info, state = read(file.getvalue())
    assert (info.index, info.cluster_id, state) == (9, None, b"go")


def test_a_backup_that_is_cut_short_anywhere_is_refused() -> None:
    whole = a_backup()
    for size in range(len(whole)):
        with pytest.raises(CorruptSnapshotError):
            read(whole[:size])


def test_no_flipped_bit_changes_what_is_read() -> None:
    whole = a_backup()
    expected = read(whole)
    for position in range(len(whole)):
        damaged = bytearray(whole)
        damaged[position] ^= 1 << position % 8
        with suppress(CorruptSnapshotError):  # not for the time in gzip's header
            assert read(bytes(damaged)) == expected


@pytest.mark.parametrize(("old", "new"), [(b"the state", b"the stale"), (b'x":7', b'x":8')])
def test_a_backup_that_was_changed_and_packed_again_restores_nothing(
    old: bytes, new: bytes
) -> None:
    changed = gzip.compress(gzip.decompress(a_backup()).replace(old, new))
    stores = MemoryStore(), MemorySnapshotStore()
    with pytest.raises(CorruptSnapshotError, match="a checksum is wrong"):
        restore_backup(io.BytesIO(changed), *stores, N1)
    assert not has_existing_state(*stores)


def test_each_restore_begins_another_cluster_at_a_higher_index() -> None:
    stores = MemoryStore(), MemorySnapshotStore()
    first = restore_backup(io.BytesIO(a_backup()), *stores, N1)
    second = restore_backup(io.BytesIO(a_backup()), MemoryStore(), MemorySnapshotStore(), N1)
    assert len({"old", first.cluster_id, second.cluster_id}) == 3
    assert first.index < second.index < 2**53, "JavaScript can still count them"
    with pytest.raises(CantBootstrapError, match="has data"):
        restore_backup(io.BytesIO(a_backup()), *stores, N1)


def test_a_clock_that_is_behind_the_backup_restores_nothing() -> None:
    stores = MemoryStore(), MemorySnapshotStore()
    with pytest.raises(CantBootstrapError, match="clock"):
        restore_backup(io.BytesIO(a_backup(index=2**53)), *stores, N1)
    assert not has_existing_state(*stores)


@pytest.mark.slow
@pytest.mark.parametrize(("size", "count"), [(16 << 20, 1), (0, 32 << 10)])
def test_extended_headers_without_end_are_refused_early(size: int, count: int) -> None:
    head = tarfile.TarInfo("name")
    head.type, head.size = tarfile.GNUTYPE_LONGNAME, size
    file = io.BytesIO(gzip.compress(count * (head.tobuf() + bytes(size)), compresslevel=0))
    with pytest.raises(CorruptSnapshotError, match="is no backup"):
        read_backup(file)
    assert file.tell() < 8 << 20
