"""The directory of a temporary cluster."""

import tempfile

from rafthttp.member.data_dirs import check_linked
from rafthttp.support.temporary import temporary_directory


def test_a_member_notes_a_directory_behind_a_link_but_not_that_of_a_temporary_cluster(
    tmp_path, monkeypatch
):
    (tmp_path / "private").mkdir()
    (tmp_path / "var").symlink_to("private")
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "var"))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    with temporary_directory() as directory:
        check_linked(directory / "n1")
    assert not directory.exists()
    assert not (tmp_path / "state").exists()
    check_linked(tmp_path / "var/n1")
    assert (tmp_path / "state").exists()
