"""A cluster of the previous release is upgraded node by node, under load, and keeps its data.

The old processes run the wheel in `previous`, whose README says where it comes from. The new ones
run this checkout, or the pure wheel that `make dist` has just built.
"""

from __future__ import annotations

import asyncio
import itertools
import os
import zipfile
from pathlib import Path

import httpx
import pytest

import rafthttp
from harness.pages import Terminal
from harness.pages.terminal import Server
from harness.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.process]

PREVIOUS = Path(__file__).with_name("previous")
MEMBERS = ("127.0.0.1:8001", "127.0.0.1:8002", "127.0.0.1:8003")


def unpack_wheel(directory: Path, target: Path) -> Path:
    (wheel,) = directory.glob("*-py3-none-any.whl")
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(target)
    return target


class Hosts:
    """Three processes of `previous/bookings.py`, each with a release of its own, and a client."""

    def __init__(self, terminal: Terminal, client: httpx.AsyncClient) -> None:
        self.terminal, self.client = terminal, client
        self.servers: dict[str, Server] = {}
        self.booked: dict[str, int] = {}

    async def start(self, release: Path, *members: str) -> None:
        for member in members:
            if member in self.servers:
                await asyncio.to_thread(self.servers[member].stop)
            self.terminal.environment["PYTHONPATH"] = f"{release}{os.pathsep}{PREVIOUS}"
            self.servers[member] = self.terminal.start(
                f"RAFTHTTP_MEMBERS={','.join(MEMBERS)} RAFTHTTP_ADDRESS={member}"
                f" RAFTHTTP_DATA_DIR=data{member[-1]}"
                f" uvicorn bookings:app --no-access-log --port {member[-4:]}"
            )
        await asyncio.to_thread(self.terminal.ready, *members)
        for member in members:
            assert Path((await self.post(member, "/package")).json()).is_relative_to(release)

    async def post(self, member: str, path: str) -> httpx.Response:
        return await self.client.post(self.terminal.local(f"http://{member}") + path)

    async def book_all_the_time(self) -> None:
        """Book one seat after the other, and repeat a request that failed at the next member."""
        for member in itertools.cycle(MEMBERS):
            seat = f"seat-{len(self.booked)}"
            try:
                answer = await self.post(member, f"/book/{seat}")
            except httpx.TransportError:
                continue
            if answer.status_code not in (503, 504):
                self.booked[seat] = answer.raise_for_status().json()
            await asyncio.sleep(0.02)  # leaves the processor to the member that starts

    async def more_bookings(self) -> None:
        before = len(self.booked)
        await until(lambda: len(self.booked) > before + 10, "more bookings")

    async def lead(self, leader: str) -> None:
        """Make this member the leader, and check that all members can write through it."""
        path = f"/lead/{self.terminal.local(leader)}"
        while (await self.post(leader, path)).text != "true":
            for member in MEMBERS:
                await self.post(member, path)
        await self.more_bookings()
        fences = [(await self.post(one, "/lock")).raise_for_status().json() for one in MEMBERS]
        assert fences == sorted(set(fences))


async def test_a_cluster_of_the_previous_release_is_upgraded_node_by_node(tmp_path: Path) -> None:
    old = unpack_wheel(PREVIOUS, tmp_path / "old")
    built = os.environ.get("RAFTHTTP_DIST")
    new = (
        unpack_wheel(Path(built), tmp_path / "new") if built else Path(rafthttp.__path__[0]).parent
    )
    first, second, third = MEMBERS
    with Terminal(tmp_path) as terminal:
        async with httpx.AsyncClient(timeout=30, trust_env=False) as client:
            hosts = Hosts(terminal, client)
            await hosts.start(old, *MEMBERS)
            async with asyncio.TaskGroup() as group:
                load = group.create_task(hosts.book_all_the_time())
                await hosts.more_bookings()
                for member in (first, second):  # the third one replays its whole log
                    (await hosts.post(member, "/snapshot")).raise_for_status()
                await hosts.lead(third)

                await hosts.start(new, first)
                await hosts.lead(third)  # an old leader of a new follower
                await hosts.lead(first)  # a new leader of old followers
                while (await hosts.post(first, "/healthy")).text != "true":
                    await hosts.lead(first)
                await hosts.start(new, second)
                await hosts.lead(third)
                await hosts.start(new, third)  # the last old member stops while it leads
                await hosts.lead(third)
                load.cancel()

            # Each command counted once, and a request of the old release is still recognized.
            assert list(hosts.booked.values()) == list(range(1, len(hosts.booked) + 1))
            for member in MEMBERS:
                assert (await hosts.post(member, "/book/seat-0")).json() == 1
                assert (await hosts.post(member, "/read")).json().items() >= hosts.booked.items()
