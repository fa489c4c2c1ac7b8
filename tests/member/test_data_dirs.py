"""A relative data directory that leads elsewhere after a release begins no empty cluster."""

import shutil
from contextlib import closing

import pytest

from rafthttp import Config, ConfigError, Configuration, Node, Server
from rafthttp.raft import SqliteStore, bootstrap_cluster

ADDRESS = "127.0.0.1:1"


@pytest.fixture
def start_in(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))

    async def start_in(release, data_dir="data", address=ADDRESS, *, has_members=True):
        (tmp_path / release).mkdir(exist_ok=True)
        monkeypatch.chdir(tmp_path / release)
        members = [address] * has_members
        async with Node(id="n1", address=address, members=members, data_dir=data_dir):
            pass

    return start_in


@pytest.mark.slow
@pytest.mark.parametrize("name", ["data", "./var/raft"])
async def test_a_start_from_another_directory_is_refused_with_both_paths(
    start_in, tmp_path, caplog, name
):
    await start_in("one")
    assert f"is relative, and is now {tmp_path}/one/data" in caplog.text
    for _ in range(2):
        with pytest.raises(ConfigError, match=f"{tmp_path}/two/.*empty.*{tmp_path}/one/data"):
            await start_in("two", name)
    assert not (tmp_path / "two" / name).exists()
    await start_in("one")
    await start_in("two", "../one/data")


@pytest.mark.slow
@pytest.mark.parametrize("inside", ["", "src"])
async def test_data_of_a_release_that_has_left_no_note_are_found_behind_a_link(
    start_in, tmp_path, inside
):
    for name in ("one", "two", "three"):
        (tmp_path / "releases" / name).mkdir(parents=True)
    old = tmp_path / "releases/one" / inside / "data"
    with closing(SqliteStore.open(old, "n1")) as store:
        await bootstrap_cluster(Config("n1"), store, None, Configuration([Server("n1", ADDRESS)]))
    (tmp_path / "current").symlink_to("releases/two")
    with pytest.raises(ConfigError, match=f"releases/two/.*empty.*{old}"):
        await start_in(f"current/{inside}")
    with (
        closing(SqliteStore.open(old, None)),  # its member has outlived the server
        pytest.raises(ConfigError, match=f"releases/two/.*empty.*{old}"),
    ):
        await start_in(f"current/{inside}")
    await start_in(f"releases/three/{inside}")  # no link leads there: it may be another member
    await start_in(f"current/{inside}", address="127.0.0.1:2")  # a member of another cluster


async def test_an_absolute_path_is_always_accepted(start_in, tmp_path, caplog):
    await start_in("one")
    caplog.clear()
    await start_in("two", tmp_path / "two/data")
    assert "relative" not in caplog.text


@pytest.mark.slow
async def test_data_that_were_moved_or_deleted_refuse_nothing(start_in, tmp_path):
    await start_in("one")
    shutil.copytree(tmp_path / "one/data", tmp_path / "two/data")
    await start_in("two")
    shutil.rmtree(tmp_path / "two/data")
    await start_in("three")
    assert (tmp_path / "three/data/raft.db").exists()


@pytest.mark.slow
async def test_another_member_and_a_node_that_runs_alone_are_not_refused(start_in, caplog):
    await start_in("one")
    await start_in("two", address="127.0.0.1:2")
    caplog.clear()
    await start_in("three", address=None, has_members=False)
    assert "relative" not in caplog.text
