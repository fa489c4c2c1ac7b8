"""The first example of the README, as three processes whose leader is killed under load."""

import asyncio
import itertools
import sys
from pathlib import Path

import httpx
import pytest

from harness.waiting import until
from rafthttp.testing import TestCluster

EXAMPLE = Path(__file__).parents[3] / "examples" / "seats.py"


async def test_every_acknowledged_booking_is_there_once_after_the_leader_was_killed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(sys, "path", [str(EXAMPLE.parent), *sys.path])
    acknowledged: dict[str, str] = {}

    async def book(user: str, url: str) -> None:
        """Book one seat after the other. Nobody else wants them."""
        for number in itertools.count():
            seat = f"{user}-{number}"
            try:
                answer = await client.post(f"{url}/seats/{seat}", params={"user": user})
            except httpx.TransportError:  # the process was killed: booked or not
                return
            assert answer.status_code == 200, f"{seat}: {answer.text}"
            acknowledged[seat] = user

    async with (
        httpx.AsyncClient(timeout=20) as client,
        TestCluster("seats:app") as cluster,
        asyncio.TaskGroup() as group,
    ):
        booking = [
            group.create_task(book(f"{name}-{number}", cluster.url(name)))
            for name in cluster.members
            for number in range(2)
        ]
        await until(lambda: len(acknowledged) > 100, "the first bookings")
        leader = await cluster.leader()
        await cluster.kill(leader)
        before = len(acknowledged)
        await until(lambda: len(acknowledged) > before + 100, "bookings after the kill")
        for task in booking:
            task.cancel()
        for name in cluster.members.keys() - {leader}:
            seats = (await client.get(f"{cluster.url(name)}/seats")).json()
            assert {seat: seats.get(seat) for seat in acknowledged} == acknowledged
