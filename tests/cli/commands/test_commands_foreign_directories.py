"""Commands that only read change nothing in another program's directory."""

import shutil
import sqlite3
import struct
from contextlib import closing

import pytest

from rafthttp import cli
from rafthttp.raft import SqliteStore
from rafthttp.raft.errors import DataDirectoryError

FOREIGN = "raft.db is not a database of rafthttp"


def bolt(path):
    """Write the start of a meta page: its header, the magic number, version and page size."""
    start = struct.pack("<QHHIIII", 0, 4, 0, 0, 0xED0CDAED, 2, 4096)
    path.write_bytes(start.ljust(4096, b"\0"))


def sqlite(path):
    with closing(sqlite3.connect(path)) as database:
        database.execute("CREATE TABLE theirs (x)")


def sqlite_after_a_crash(path):
    with closing(sqlite3.connect(path.with_name("open.db"))) as database:
        database.execute("PRAGMA journal_mode = wal")
        database.execute("CREATE TABLE theirs (x)")
        shutil.copy(path.with_name("open.db"), path)
        shutil.copy(path.with_name("open.db-wal"), f"{path}-wal")


def text_beside_a_lock(path):
    path.write_text("some text")
    path.with_name("lock").write_text("theirs")


def contents(directory):
    paths = [directory, *directory.rglob("*")]
    return {path: (path.stat().st_mtime_ns, path.is_file() and path.read_bytes()) for path in paths}


@pytest.mark.parametrize(
    "command",
    ["inspect data", "recover --dry-run --servers peers.json --data-dir data", "migrate data file"],
)
@pytest.mark.parametrize(
    ("create", "message"),
    [
        (bolt, "a Bolt database, in which Go programs with hashicorp/raft keep their log"),
        (sqlite, FOREIGN),
        (sqlite_after_a_crash, FOREIGN),
        (text_beside_a_lock, FOREIGN),
        (lambda path: path.touch(), "has no data of a server"),
        (lambda path: path.mkdir(), "raft.db"),
    ],
)
def test_a_reading_command_changes_nothing(tmp_path, monkeypatch, capsys, command, create, message):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "peers.json").write_text('[{"id": "n1", "address": "127.0.0.1:1"}]')
    directory = tmp_path / "data"
    directory.mkdir()
    create(directory / "raft.db")
    before = contents(directory)
    assert cli.run(command.split()) == 1
    assert contents(directory) == before
    assert message in capsys.readouterr().err


def test_a_server_changes_nothing_in_the_directory_of_a_member_in_go(tmp_path):
    bolt(tmp_path / "raft.db")
    before = contents(tmp_path)
    with pytest.raises(DataDirectoryError, match="needs a directory of its own"):
        SqliteStore.open(tmp_path, "n1")
    assert contents(tmp_path) == before


@pytest.mark.parametrize("has_crashed", [False, True])
def test_a_copy_of_our_database_alone_is_not_foreign(tmp_path, has_crashed):
    with closing(SqliteStore.open(tmp_path / "data", "n1")) as store:
        if not has_crashed:
            store.close()
        for path in (tmp_path / "data").glob("raft.db*"):
            shutil.copy(path, tmp_path)
    with closing(SqliteStore.open(tmp_path, None)) as copy:
        assert copy.node_id == "n1"


def test_inspect_recognizes_the_file_of_a_bolt_database(tmp_path, capsys):
    bolt(tmp_path / "raft.db")
    assert cli.run(["inspect", str(tmp_path / "raft.db")]) == 1
    assert "a Bolt database" in capsys.readouterr().err
