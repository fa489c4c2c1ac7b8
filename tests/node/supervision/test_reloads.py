"""`rafthttp reload` finds its socket without the supervisor's /tmp, and after a cleaner."""

import asyncio
import os
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import pytest

from harness.waiting import until
from rafthttp.member import data_dirs
from rafthttp.node.supervision import reloads


@asynccontextmanager
async def supervisor(tmp_path, monkeypatch, reload=lambda: asyncio.sleep(0, "refused"), **others):
    monkeypatch.chdir(tmp_path)  # the whole path may be too long for a socket
    for name in ("tmp", "other", "run"):
        (tmp_path / name).mkdir()
    monkeypatch.setattr(data_dirs, "_SHARED", "tmp")
    monkeypatch.setattr(reloads, "_POLL_SECONDS", 0.01)
    monkeypatch.setenv("RUNTIME_DIRECTORY", "run:second")
    serving = asyncio.create_task(reloads.serve_reloads(reload, **others))
    await until(lambda: files_in("tmp") and files_in("run"), "it listens")
    yield
    serving.cancel()
    with suppress(asyncio.CancelledError):
        await serving
    assert files_in("tmp") == files_in("run") == []


def files_in(name):
    return list(Path(name).iterdir())


async def test_a_command_of_the_unit_needs_no_shared_tmp(tmp_path, monkeypatch):
    async with supervisor(tmp_path, monkeypatch):
        monkeypatch.setattr(data_dirs, "_SHARED", "other")
        assert await asyncio.to_thread(reloads.request_reload, os.getpid()) == "refused"


async def test_requests_do_not_wait_for_each_other(tmp_path, monkeypatch):
    begun = []

    async def reload():
        begun.append(True)
        await until(lambda: len(begun) == 2, "both have begun")

    async with supervisor(tmp_path, monkeypatch, reload):
        requests = [asyncio.to_thread(reloads.request_reload, os.getpid()) for _ in range(2)]
        assert await asyncio.gather(*requests) == [None, None]


async def test_a_shell_finds_the_socket_after_a_cleaner_has_removed_it(tmp_path, monkeypatch):
    async with supervisor(tmp_path, monkeypatch):
        monkeypatch.delenv("RUNTIME_DIRECTORY")
        (path,) = files_in("tmp")
        path.unlink()
        await until(path.exists, "it listens again")
        assert await asyncio.to_thread(reloads.request_reload, os.getpid()) == "refused"


@pytest.mark.parametrize("is_paused", [True, False])
async def test_a_reload_names_a_forgotten_pause_and_waits_for_it(tmp_path, monkeypatch, is_paused):
    notes = []
    if not is_paused:
        monkeypatch.setattr(reloads, "_PAUSE_SECONDS_MAX", 0.0)

    def why_inactive():
        return None if notes and is_paused else "n1 needs a pause"

    async with supervisor(
        tmp_path, monkeypatch, lambda: asyncio.sleep(0), why_inactive=why_inactive
    ):
        failure = await asyncio.to_thread(reloads.request_reload, os.getpid(), notes.append)

    (note,) = notes
    assert note.endswith("because n1 needs a pause")
    assert failure == (None if is_paused else "the member has the new code, but n1 needs a pause")
