"""A member's socket stays private, and is found, where the data directory cannot hold it."""

import errno
import os
import shutil
import socket
import stat
import tempfile
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from rafthttp import ConfigError
from rafthttp.host.place.listening import listen_at
from rafthttp.host.place.place import MemberPlace
from rafthttp.host.place.starting import Starting
from rafthttp.member import data_dirs
from rafthttp.node.member_process.local_server import LocalServer


@pytest.fixture
def place():
    with tempfile.TemporaryDirectory(dir="/tmp") as name:  # short enough for a socket on macOS
        yield MemberPlace(Path(name), Path(name))


def refuse_sockets(monkeypatch, directory, number=errno.EOPNOTSUPP):
    real_bind = socket.socket.bind

    def bind(sock, name):
        if Path(name).is_relative_to(directory):
            Path(name).touch()  # as exFAT does
            raise OSError(number, os.strerror(number))
        real_bind(sock, name)

    monkeypatch.setattr(socket.socket, "bind", bind)


def with_owner(status, user):
    fields = list(status)
    fields[stat.ST_UID] = user
    return os.stat_result(fields)


def check_moved_socket(place):
    with listen_at(place) as listening:
        path = Path(listening.getsockname())
        assert stat.filemode(path.stat().st_mode) == "srw-------"
        assert stat.filemode(path.parent.stat().st_mode) == "drwx------"
        # A client that has followed an advertisement knows only the directory.
        for known in (place, MemberPlace(place.directory)):
            with known.connect(1) as sock:
                assert sock.getpeername() == str(path)
    assert not path.parent.exists()
    assert not list(place.directory.iterdir())


def test_in_an_ordinary_directory_the_socket_is_among_the_data(place):
    place.socket.write_text("left by a member that was killed in a shared folder")
    with listen_at(place), socket.socket(socket.AF_UNIX) as sock:
        assert sock.connect_ex(str(place.data_dir / "member.sock")) == 0


@pytest.mark.parametrize("number", [errno.EOPNOTSUPP, errno.EPERM, errno.EIO, errno.EINVAL])
def test_the_socket_moves_out_of_a_directory_without_sockets(place, monkeypatch, number):
    refuse_sockets(monkeypatch, place.directory, number)
    check_moved_socket(place)


def test_an_open_mode_moves_the_socket_only_if_the_member_cannot_check_users(place, monkeypatch):
    def chmod(path, mode):
        os.chmod(path, 0o777 if path == place.socket else mode)

    monkeypatch.setattr(Path, "chmod", chmod)
    monkeypatch.setattr("rafthttp.host.place.listening.KNOWS_USER_OF_PEER", False)
    check_moved_socket(place)
    # Containers that share only this directory meet there.
    monkeypatch.setattr("rafthttp.host.place.listening.KNOWS_USER_OF_PEER", True)
    with listen_at(place):
        assert place.socket.is_socket()


def test_a_process_with_another_temporary_directory_finds_the_socket(place, monkeypatch):
    refuse_sockets(monkeypatch, place.directory)
    with listen_at(place) as listening:
        monkeypatch.setattr(data_dirs, "temporary_parent", lambda: "/elsewhere")
        with place.connect(1) as sock:
            assert sock.getpeername() == listening.getsockname()


async def test_a_moved_socket_that_was_removed_is_made_again(place, monkeypatch):
    refuse_sockets(monkeypatch, place.directory)
    async with AsyncExitStack() as stack:
        server = LocalServer(place, {}, "n1")
        stack.push_async_callback(server.close)
        assert server.find_removed_socket() is None
        path = place.find_socket()
        shutil.rmtree(path.parent)
        with monkeypatch.context() as for_a_moment:
            refuse_sockets(for_a_moment, "/")
            with pytest.raises(ConfigError):
                await server.listen_again()
        assert server.find_removed_socket() == path
        await server.listen_again()
        place.connect(1).close()


def test_a_file_system_without_locks_is_named(place, monkeypatch):
    def flock(*_):
        raise OSError(errno.ENOLCK, "No locks available")

    monkeypatch.setattr("fcntl.flock", flock)
    with pytest.raises(OSError, match=f"No locks available: '{place.starting}'"):
        Starting.lock(place.starting)


@pytest.mark.parametrize("content", ["", "\0", "{directory}/other.sock"])
def test_a_file_that_names_no_members_socket_is_not_followed(place, content):
    place.socket.write_text(content.format(directory=place.directory))
    with socket.socket(socket.AF_UNIX) as other:
        other.bind(str(place.directory / "other.sock"))
        other.listen()
        with pytest.raises(ConnectionRefusedError, match="names no socket"):
            place.connect(1)


def test_the_owner_of_a_moved_socket_counts_and_not_that_of_its_record(place, monkeypatch):
    def lstat(path):
        status = os.lstat(path)
        return with_owner(status, os.geteuid() + 1) if path == foreign else status

    refuse_sockets(monkeypatch, place.directory)
    with listen_at(place) as listening:
        monkeypatch.setattr(Path, "lstat", lstat)
        foreign = place.socket  # as in a folder that shows one owner for all files
        place.connect(1).close()
        foreign = Path(listening.getsockname())
        with pytest.raises(PermissionError, match="belongs to another user"):
            place.connect(1).close()


def test_one_line_names_the_cause_if_no_directory_has_sockets(place, monkeypatch):
    refuse_sockets(monkeypatch, "/", errno.EPERM)
    with pytest.raises(ConfigError) as refusal, listen_at(place):
        pass
    (line,) = str(refusal.value).splitlines()
    assert line.startswith(f"{place.directory} cannot hold the member's Unix socket (Operation not")
    assert "nor can /tmp (Operation not permitted)" in line
    assert not list(place.directory.iterdir())


def test_root_may_use_a_directory_in_which_its_own_files_get_another_owner(place, monkeypatch):
    lock = place.directory / "lock"
    lock.touch()
    if os.geteuid() == 0:
        os.chown(lock, 1000, -1)
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    real_fstat = os.fstat
    monkeypatch.setattr(os, "fstat", lambda file: with_owner(real_fstat(file), lock.stat().st_uid))
    place.prepare()
    monkeypatch.setattr(os, "fstat", lambda file: with_owner(real_fstat(file), 0))
    with pytest.raises(ConfigError, match="belongs to user"):
        place.prepare()
