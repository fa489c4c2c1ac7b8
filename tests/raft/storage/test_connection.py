"""A connection keeps no statement on free-threaded Python, which would free it too late."""

import runpy
import sqlite3
from contextlib import closing

import pytest

from rafthttp import system
from rafthttp.interpreter import fork_hooks
from rafthttp.raft.storage import connection


@pytest.mark.parametrize(("is_free_threaded", "expected"), [(False, 1), (True, 2)])
def test_only_free_threaded_python_prepares_a_statement_again(
    tmp_path, monkeypatch, is_free_threaded, expected
):
    def note_preparation(action, *_):
        actions.append(action)
        return sqlite3.SQLITE_OK

    actions = []
    monkeypatch.setattr(system, "IS_FREE_THREADED", is_free_threaded)
    monkeypatch.setattr(fork_hooks, "after_fork", lambda _: None)
    connect = runpy.run_path(connection.__file__)["connect"]
    with closing(connect(tmp_path / "raft.db")) as database:
        database.set_authorizer(note_preparation)
        for _ in range(2):
            database.execute("SELECT 1").fetchall()
    assert actions.count(sqlite3.SQLITE_SELECT) == expected
