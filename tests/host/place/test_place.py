"""Where the processes of a host meet, and what is left of that place."""

import stat
import tempfile
from contextlib import closing

import pytest

from rafthttp import ConfigError
from rafthttp.host.place import place as place_module
from rafthttp.host.place.origin import Origin
from rafthttp.host.place.place import MemberPlace
from rafthttp.host.place.starting import Starting
from rafthttp.member.settings import NodeSettings


def place_of(tmp_path, data_dir=None):
    origin = Origin("app", str(tmp_path / "app.py"), 0, None, 0.0)
    return MemberPlace.of(NodeSettings.parse(data_dir=data_dir), origin)


def test_every_spelling_of_a_data_directory_has_the_same_place(tmp_path, monkeypatch):
    (tmp_path / "data").mkdir()
    (tmp_path / "link").symlink_to("data")
    monkeypatch.chdir(tmp_path)
    assert len({place_of(tmp_path, name) for name in ("data", "link", tmp_path / "data")}) == 1


@pytest.mark.parametrize("data_dir", [None, "long" * 30])
def test_a_temporary_place_is_private_and_does_not_depend_on_tmpdir(
    tmp_path, monkeypatch, data_dir
):
    monkeypatch.setattr(place_module, "_HAS_SHORT_NAMES", False)  # as on macOS
    data_dir = data_dir and tmp_path / data_dir
    place = place_of(tmp_path, data_dir)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    assert place_of(tmp_path, data_dir) == place
    place.prepare()
    assert stat.S_IMODE(place.directory.stat().st_mode) == 0o700
    place.directory.chmod(0o755)
    with pytest.raises(ConfigError, match="other users may use"):
        place.prepare()
    place.tidy()
    assert not place.directory.exists()
    assert data_dir is None or data_dir.is_dir()


def test_a_place_stays_while_a_member_starts_or_runs_in_it(tmp_path):
    place = place_of(tmp_path)
    place.prepare()
    for hold in (place.occupy, lambda: Starting.lock(place.starting)):
        with closing(hold()):
            assert hold() is None
            place.tidy()
            assert place.directory.exists()
    place.tidy()
    assert Starting.lock(place.starting) is None
