"""`PortWatcher` reports the end of the socket that it has found, and of no other."""

import asyncio
import errno
import socket
from contextlib import asynccontextmanager

import pytest

from harness.servers.ports import free_ports
from harness.waiting import TIMEOUT_SECONDS, until
from rafthttp.member import web_server
from rafthttp.member.web_server import PortWatcher


class Sockets:
    """The ports at which a process listens, with a descriptor for each."""

    def __init__(self):
        self.open, self.looks, self.error = {}, 0, None

    def listening(sockets):  # noqa: N805 - `self` is that of the inner class
        class Listening:
            descriptor = -1

            def find(self, port):
                sockets.looks += 1
                if sockets.error is not None:
                    raise sockets.error
                found = [one for at, one in sockets.open.items() if port in (at, None)]
                self.descriptor = found[0] if found else -1
                return bool(found)

        return Listening()

    async def are_seen(self, task):
        """Wait until the watcher has looked several times, and check that it goes on."""
        before = self.looks
        await until(lambda: self.looks >= before + 8 or task.done())
        assert not task.done()


@pytest.fixture(autouse=True)
def _short_pauses(monkeypatch):
    monkeypatch.setattr(web_server, "_CHECK_SECONDS", 0.001)
    monkeypatch.setattr(web_server, "_SEARCH_SECONDS", (0.001, 0.001))


@pytest.fixture
def sockets(monkeypatch):
    found = Sockets()
    monkeypatch.setattr(web_server, "Listening", found.listening)
    return found


@asynccontextmanager
async def watching(watcher):
    """Yield the task of `until_closed`, which must have returned at the end of the block."""
    async with asyncio.timeout(TIMEOUT_SECONDS), asyncio.TaskGroup() as tasks:
        yield tasks.create_task(watcher.until_closed())


class Guard:
    def __init__(self, descriptor):
        self.descriptor, self.checks, self.is_closed = descriptor, 0, False

    def check(self):
        self.checks += 1

    def close(self):
        self.is_closed = True


async def test_a_real_socket_is_guarded_until_it_is_closed_and_so_is_its_successor():
    (port,), guards = free_ports(1), []
    watcher = PortWatcher(lambda: port, guard=lambda one: guards.append(Guard(one)) or guards[-1])
    for _ in range(2):
        guards.clear()
        with socket.create_server(("127.0.0.1", port)) as listening:
            async with watching(watcher) as task:
                await until(lambda: guards and guards[0].checks > 2)
                assert guards[0].descriptor == listening.fileno()
                assert not task.done()
                listening.close()
        assert [one.is_closed for one in guards] == [True]


async def test_a_port_that_was_never_open_has_not_been_closed(sockets):
    async with watching(PortWatcher(lambda: 80)) as task:
        for sockets.open in ({}, {81: 3}, {}, {80: 3}):
            await sockets.are_seen(task)
        sockets.open = {81: 4}


async def test_behind_a_proxy_any_socket_counts(sockets):
    async with watching(PortWatcher(lambda: 80, or_any=True)) as task:
        for sockets.open in ({}, {81: 3}):
            await sockets.are_seen(task)
        sockets.open = {}


async def test_another_socket_counts_only_until_the_own_one_is_found(sockets):
    async with watching(PortWatcher(lambda: 80, or_any=True)) as task:
        for sockets.open in ({81: 3}, {81: 3, 80: 4}, {80: 4}):
            await sockets.are_seen(task)
        sockets.open = {81: 3}


async def test_a_lack_of_descriptors_is_no_stop(sockets):
    sockets.open = {80: 3}
    async with watching(PortWatcher(lambda: 80)) as task:
        await sockets.are_seen(task)
        sockets.open, sockets.error = {}, OSError(errno.EMFILE, "too many open files")
        await sockets.are_seen(task)
        sockets.error = None
