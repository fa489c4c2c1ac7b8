"""Where the links and sockets of a member are if the usual directories cannot be written."""

import tempfile

import pytest

from rafthttp.member import data_dirs


@pytest.mark.parametrize(
    ("writable", "chosen"),
    [("tmp python shm", "tmp"), ("python shm", "python"), ("shm", "shm"), ("", "tmp")],
)
def test_the_first_writable_directory_is_chosen(tmp_path, monkeypatch, writable, chosen):
    for name in writable.split():
        (tmp_path / name).mkdir()
    monkeypatch.setattr(data_dirs, "_SHARED", str(tmp_path / "tmp"))
    monkeypatch.setattr(data_dirs, "SHARED_MEMORY", str(tmp_path / "shm"))
    monkeypatch.setattr(tempfile, "gettempdir", lambda: (tmp_path / "python").resolve(strict=True))
    assert data_dirs.temporary_path("key").parent == tmp_path / chosen
