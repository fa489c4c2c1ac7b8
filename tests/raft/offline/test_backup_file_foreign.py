"""Whole archives that are no backups."""

import io
import tarfile

import pytest

from rafthttp.raft.errors import CorruptSnapshotError
from rafthttp.raft.offline.backup_file import read_backup


@pytest.mark.parametrize(
    ("name", "kind"), [("notes.txt", tarfile.REGTYPE), ("meta.json", tarfile.DIRTYPE)]
)
def test_another_archive_is_refused(name, kind):
    file, head = io.BytesIO(), tarfile.TarInfo(name)
    head.type = kind
    with tarfile.open(fileobj=file, mode="w:gz") as archive:
        archive.addfile(head, io.BytesIO())
    file.seek(0)
    with pytest.raises(CorruptSnapshotError, match=r"is no backup: meta\.json is missing"):
        read_backup(file)
