"""`migrate` with data that the first release has really written, and the refusal at a start."""

import asyncio
import hashlib
import os
import shlex
import shutil
import stat
from contextlib import closing
from pathlib import Path
from urllib.parse import quote

import httpx
import pytest

from harness.archives.packing import unpack
from harness.servers.processes import run_cli, serve_cluster
from rafthttp import FSM, Node, RaftHttpError, ServerID
from rafthttp.kv.state import KeyValues
from rafthttp.legacy.format0 import refusal
from rafthttp.legacy.migrate import migrate
from rafthttp.raft import FileSnapshotStore, SqliteStore, read_backup
from rafthttp.raft.errors import DataDirectoryError, DirectoryInUseError

pytestmark = pytest.mark.slow


def path_of(key):
    return f"/kv/{quote(key, safe='')}"


def shown(http):
    """All that the API shows of the keys."""
    listed = http.get("/kv").json()
    answers = {key["key"]: http.get(path_of(key["key"])) for key in listed["keys"]}
    return listed, {key: [one.content.hex(), one.headers["etag"]] for key, one in answers.items()}


def files(directory):
    return {
        path: (path.stat().st_mtime_ns, path.is_dir() or hashlib.sha256(path.read_bytes()).digest())
        for path in (directory, *directory.rglob("*"))
    }


def client(member):
    return httpx.Client(base_url=member.url, trust_env=False, timeout=30)


@pytest.mark.parametrize(
    "scene", ["service", "service_without_sessions", "service_log", "service_snapshot"]
)
def test_todays_service_shows_all_that_the_first_one_showed(tmp_path, scene):
    answers = unpack("0.1", scene, tmp_path / "old").answers
    before, repeated = (answers["listed"], answers["values"]), answers["repeated"]
    old = tmp_path / "old" / "n1"
    untouched = files(old)

    report = migrate(old, tmp_path / "backup")

    assert files(old) == untouched
    assert f"{len(before[1])} keys of n1, whose log ends at term" in report
    assert sorted(path.name for path in tmp_path.iterdir()) == ["backup", "old"]
    assert stat.S_IMODE((tmp_path / "backup").stat().st_mode) == 0o600
    with serve_cluster(tmp_path / "new", 1) as cluster:
        (new,) = cluster.nodes
        place = ("--data-dir", str(new.data_dir), "--id", "n1", "--address", new.address)
        done = run_cli("restore", str(tmp_path / "backup"), *place)
        assert done.returncode == 0, done.stderr
        cluster.start(new)
        cluster.leader()
        with client(new) as http:
            assert shown(http) == before
            assert http.get("/status").json()["last_index"] > answers["last_index"]
            if repeated:
                again = http.put("/kv/repeated", content=b"first", headers=repeated)
                assert (again.status_code, http.get("/kv/repeated").content) == (204, b"second")
            matching = {"If-Match": before[1]["repeated"][1]}
            assert http.put("/kv/repeated", content=b"3", headers=matching).status_code == 204
            assert http.put("/kv/repeated", content=b"4", headers=matching).status_code == 412


def test_the_report_shows_which_member_has_all_acknowledged_writes(tmp_path):
    counts = unpack("0.1", "service_cluster", tmp_path).answers["keys"]
    ends = {}
    for name, count in counts.items():
        file = tmp_path / f"{name}.tar.gz"
        report = migrate(tmp_path / name, file)
        with file.open("rb") as source:
            info = read_backup(source)
        assert f"term {info.term}, entry {info.index}\n" in report
        assert "all voters (n1, n2, n3), or at least of 2, and take the file with" in report
        assert f": {count} key" in report
        ends[name] = (info.term, info.index)
    assert ends.pop("n3") < min(ends.values()), "n3 has missed a write"


@pytest.fixture(scope="module")
def written(tmp_path_factory):
    """Directories of the first release: with only a log, and with a snapshot and no command."""
    root = tmp_path_factory.mktemp("first")
    unpack("0.1", "service_log", root / "log")
    last = unpack("0.1", "service_snapshot", root / "snapshot").answers["last_index"]
    with closing(SqliteStore.open(root / "snapshot" / "n1", None)) as store:
        store.delete_prefix(last)
    return root


@pytest.fixture(params=["log", "snapshot"])
def old_dir(request, written, tmp_path):
    return Path(shutil.copytree(written / request.param / "n1", tmp_path / "my data"))


def test_a_directory_in_use_is_refused(old_dir, tmp_path):
    with (
        closing(SqliteStore.open(old_dir, None)),
        pytest.raises(DirectoryInUseError, match=f"in use by process {os.getpid()}"),
    ):
        migrate(old_dir, tmp_path / "backup")


def state_of(file):
    """The index and the state of a backup."""
    pieces = []
    with file.open("rb") as source:
        info = read_backup(source, lambda _, piece: pieces.append(piece))
    return info.index, b"".join(pieces)


async def test_a_start_is_refused_with_the_command_and_leaves_the_data(old_dir, tmp_path, caplog):
    await asyncio.to_thread(migrate, old_dir, tmp_path / "before")
    with pytest.raises(DataDirectoryError) as refused:
        await Node(KeyValues, data_dir=old_dir).start()
    assert str(refused.value) == refusal(old_dir)
    command = shlex.split(str(refused.value).split("`")[1])
    assert command == ["rafthttp", "migrate", str(old_dir), "backup.tar.gz"]
    assert not [record for record in caplog.records if record.levelname in ("WARNING", "ERROR")]
    await asyncio.to_thread(migrate, old_dir, tmp_path / "after")
    assert state_of(tmp_path / "after") == state_of(tmp_path / "before")


def test_a_read_only_directory_is_migrated_from_and_to_the_home(old_dir, tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    paths = [old_dir, *old_dir.rglob("*")]
    for path in paths:
        path.chmod(0o500 if path.is_dir() else 0o400)
    untouched = files(old_dir)
    try:
        assert migrate(Path("~/my data"), Path("~/backup")).startswith(f"Wrote {tmp_path}/backup: ")
        assert files(old_dir) == untouched
    finally:
        for path in paths:
            path.chmod(0o700)
    assert b"second" in state_of(tmp_path / "backup")[1]


def test_damage_is_reported_and_no_file_is_left(old_dir, tmp_path):
    states = list(old_dir.glob("snapshots/*/state.bin"))
    for path in states or [old_dir / "raft.db-wal"]:
        data = path.read_bytes()
        path.write_bytes(data.replace(b"repeated", b"repeater") + bytes(b"repeated" not in data))
    with pytest.raises(RaftHttpError, match=r"my data is damaged.*No backup was written") as error:
        migrate(old_dir, tmp_path / "backup")
    assert ".partial" not in str(error.value)
    assert list(tmp_path.iterdir()) == [old_dir]


@pytest.mark.parametrize(
    ("data_dir", "file", "text"),
    [
        ("missing", "backup", "missing does not exist"),
        ("empty", "backup", "empty has no data of a server"),
        ("taken", "backup", "taken is no directory"),
        ("unused", "backup", "unused has never been in a cluster"),
        ("garbage", "backup", "garbage: raft.db is not a database"),
        ("old", "taken", "taken exists, and was not changed"),
        ("old", "empty", "empty exists, and was not changed"),
        ("old", "missing/backup", "there is no directory missing"),
        ("old", "old/backup", "inside the data directory"),
        ("old", "-", "cannot go to stdout"),
    ],
)
def test_a_wrong_path_is_named(written, tmp_path, monkeypatch, data_dir, file, text):
    monkeypatch.chdir(tmp_path)
    shutil.copytree(written / "log" / "n1", "old")
    for name in ("empty", "garbage"):
        Path(name).mkdir()
    Path("garbage/raft.db").write_bytes(b"garbage" * 1000)
    Path("taken").write_text("mine")
    SqliteStore.open("unused", ServerID("n1")).close()
    before = {path: content for path, (_, content) in files(tmp_path).items()}
    with pytest.raises(RaftHttpError, match=text):
        migrate(Path(data_dir), Path(file))
    assert {path: content for path, (_, content) in files(tmp_path).items()} == before


class Other(FSM):
    def apply(self, log):
        pass

    def snapshot(self):
        return self

    def persist(self, sink):
        sink.write(b"\xc0")

    def release(self):
        pass

    def restore(self, source):
        pass


@pytest.mark.parametrize("has_snapshot", [False, True])
@pytest.mark.parametrize("is_service", [False, True])
async def test_other_data_needs_no_migration(tmp_path, is_service, has_snapshot):
    async with Node(KeyValues if is_service else Other(), data_dir=tmp_path / "data") as node:
        await (node.call(KeyValues.put, "a", b"1") if is_service else node.apply(b"command"))
        if has_snapshot:
            await node.raft.snapshot()
        await node.raft.shutdown()  # a clean stop would take a snapshot
    assert bool(FileSnapshotStore(tmp_path / "data" / "snapshots").list()) == has_snapshot
    text = "this release starts on it as it is" if is_service else "but of another program"
    with pytest.raises(DataDirectoryError, match=text):
        migrate(tmp_path / "data", tmp_path / "backup")
