"""A process that cannot use its `HOME` is refused, and learns where its data may be."""

import os
import pwd
from contextlib import contextmanager
from types import SimpleNamespace

import pytest

from rafthttp import ConfigError
from rafthttp.http.security.secret_files import shared_secret_file
from rafthttp.member.data_dirs import check_linked, read_note
from rafthttp.raft.support.inputs import parse_file_path

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can act as two users")

USER = 54321
SECRET = ".local/state/raft-http/secret"
VARIABLES = r"RAFTHTTP_SECRET_FILE.* HOME.*XDG_STATE_HOME"


@pytest.fixture
def homes(public_path, monkeypatch):
    for home, owner, mode in [
        ("own", USER, 0o700),
        ("own-closed", USER, 0),
        ("closed", 0, 0o700),
        ("read-only", 0, 0o755),
        ("shared", 0, 0o777),
    ]:
        (public_path / home).mkdir()
        (public_path / home).chmod(mode)
        os.chown(public_path / home, owner, USER)
    (public_path / "link").symlink_to("closed")
    monkeypatch.delenv("XDG_STATE_HOME", raising=False)
    users = {USER: SimpleNamespace(pw_dir=f"{public_path}/own")}
    monkeypatch.setattr(pwd, "getpwuid", users.__getitem__)
    return public_path


@contextmanager
def acting_as(user):
    os.seteuid(user)
    try:
        yield
    finally:
        os.seteuid(0)


@pytest.mark.parametrize("home", ["closed", "closed/below", "link"])
def test_data_in_the_users_own_home_are_named_if_home_is_closed(homes, monkeypatch, home):
    (homes / "own/data").mkdir()
    (homes / "own" / SECRET).parent.mkdir(parents=True)
    monkeypatch.setenv("HOME", f"{homes}/{home}")
    both = f"means {homes}/{home}/{{0}}, .* but {homes}/own/{{0}} exists.* set HOME={homes}/own"
    with acting_as(USER):
        with pytest.raises(ConfigError, match=both.format("data")):
            parse_file_path("~/data")
        with pytest.raises(ConfigError, match=both.format(".local/state/raft-http")):
            shared_secret_file()


def test_a_closed_home_does_not_hide_the_note_of_a_data_directory(homes, monkeypatch):
    (homes / "shared/1").mkdir()
    (homes / "shared/current").symlink_to("1")
    with acting_as(USER):
        monkeypatch.setenv("HOME", f"{homes}/own")
        check_linked(homes / "shared/current")  # notes where the link leads
        monkeypatch.setenv("HOME", f"{homes}/closed")
        with pytest.raises(ConfigError, match=f"set HOME={homes}/own"):
            check_linked(homes / "shared/current")


def test_a_user_without_a_home_has_no_notes_to_miss(homes, monkeypatch):
    monkeypatch.delenv("HOME", raising=False)
    with acting_as(USER + 1):
        assert read_note(str(homes)) is None


def test_an_open_home_of_another_user_is_used(homes, monkeypatch):
    (homes / "own/data").mkdir()
    monkeypatch.setenv("HOME", f"{homes}/shared")
    with acting_as(USER):
        assert shared_secret_file() == homes / "shared" / SECRET
        assert parse_file_path("~/data") == homes / "shared/data"


@pytest.mark.parametrize(
    ("variable", "directory", "user"),
    [
        ("HOME", "closed", USER),
        ("HOME", "own-closed", USER),
        ("HOME", "read-only", USER),
        ("HOME", "missing", USER),
        ("XDG_STATE_HOME", "closed", USER),
        pytest.param("HOME", "closed", USER + 1, id="no entry in the user database"),
        pytest.param("PWD", "closed", USER + 1, id="neither an entry nor HOME"),
    ],
)
def test_any_other_failure_names_the_variables(homes, monkeypatch, variable, directory, user):
    monkeypatch.delenv("HOME", raising=False)
    monkeypatch.setenv(variable, str(homes / directory))
    with acting_as(user), pytest.raises(ConfigError, match=VARIABLES):
        shared_secret_file()
    assert not any((homes / "own").iterdir())


def test_a_secret_that_root_has_left_names_the_variables(homes, monkeypatch):
    monkeypatch.setenv("HOME", str(homes / "own"))
    os.chown(shared_secret_file().parent, USER, USER)
    with acting_as(USER), pytest.raises(ConfigError, match=VARIABLES):
        shared_secret_file()
