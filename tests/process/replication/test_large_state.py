"""A million objects under load cost no leader, no lock and no call."""

import asyncio
import os
import sys
from contextlib import ExitStack, suppress
from itertools import count, takewhile

import httpx
import pytest

from harness.processes.program import Program
from harness.servers.ports import free_ports
from rafthttp.member.membership.form_cluster import form_cluster

pytestmark = pytest.mark.soak

ITEMS = 1_000_000
FILL_ITEMS = 5000

APP = """
import asyncio, gc, logging, time
from dataclasses import dataclass
from fastapi import FastAPI
from pydantic import BaseModel
from rafthttp import Config, Node, StateMachine, command
from rafthttp.state.replica.comparison import StateDivider

logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")

@dataclass
class Booking:
    user: str
    price: float

class Guest(BaseModel):
    user: str
    price: float

class Seats(StateMachine):
    venues: dict[int, dict[int, Booking | Guest]]
    visits: int

    @command
    def put(self, first: int, count: int) -> None:
        self.visits += 1
        for seat in range(first, first + count):
            kind = Booking if seat % 4 else Guest
            self.venues.setdefault(seat % 4, {})[seat] = kind(user=f"{self.visits}/{seat}", price=1)

node = Node(Seats, config=Config(trailing_logs=16))
app = node.mount(FastAPI())
seen = {"comparisons": 0, "longest_collection": 0.0}
holders, collecting = [], []

def on_collection(phase, _):
    if phase == "start":
        collecting[:] = [time.monotonic()]
    elif collecting:
        took = time.monotonic() - collecting[0]
        seen["longest_collection"] = max(seen["longest_collection"], took)

def next_parts(*arguments, original=StateDivider.next_parts):
    seen["comparisons"] += 1
    return original(*arguments)

gc.callbacks.append(on_collection)
StateDivider.next_parts = next_parts

@app.post("/put")
async def put(first: int, count: int):
    await node.call(Seats.put, first, count)

@app.post("/snapshot")
async def snapshot():
    return (await node.raft.snapshot()).index

@app.post("/lock")
async def lock(ttl: int):
    has_lock = asyncio.Event()
    async def hold():
        async with node.lock(f"{node.id}/{ttl}", ttl=ttl):
            has_lock.set()
            await asyncio.Future()
    holders.append(asyncio.create_task(hold()))
    await has_lock.wait()

@app.post("/report")
async def report():
    await node.read()
    state = node.process.given.state  # a view would copy the venues, and block the loop
    return {
        "leader": node.leader.id,
        "term": node.raft.current_term,
        "locks": sum(not one.done() for one in holders),
        "items": sum(map(len, state.venues.values())),
        "visits": state.visits,
        "snapshot": node.raft.stats()["last_snapshot_index"],
        **seen,
    }
"""


async def test_snapshots_comparisons_and_a_returning_member_disturb_nothing(tmp_path):
    (tmp_path / "large.py").write_text(APP)
    ports = free_ports(3)
    settings = form_cluster(tmp_path, [f"127.0.0.1:{port}" for port in ports])
    members = {one["RAFTHTTP_ID"]: (port, one) for port, one in zip(ports, settings, strict=True)}
    processes, durations = {}, []

    def start(name):
        port, environment = members[name]
        command = ["-m", "uvicorn", "large:app", "--no-access-log", "--port", str(port)]
        processes[name] = Program(
            [sys.executable, *command],
            cwd=tmp_path,
            env={**os.environ, **environment},
            log=tmp_path / f"{name}.log",
        )
        stack.enter_context(processes[name])

    async def post(name, path, **arguments):
        url = f"http://127.0.0.1:{members[name][0]}/{path}"
        return (await http.post(url, params=arguments)).raise_for_status()

    async def report(name, condition=bool):
        async with asyncio.timeout(120):
            while True:
                with suppress(httpx.HTTPError):  # it starts, or catches up
                    if condition(found := (await post(name, "report")).json()):
                        return found
                await asyncio.sleep(0.1)

    async def load(name):
        for seat in takewhile(lambda _: not is_over, count(step=7919)):
            response = await post(name, "put", first=seat % ITEMS, count=1)
            durations.append(response.elapsed.total_seconds())

    async def snapshots(*names):
        return [one.json() for one in await asyncio.gather(*(post(n, "snapshot") for n in names))]

    with ExitStack() as stack:
        async with httpx.AsyncClient(timeout=120, trust_env=False) as http:
            for name in members:
                start(name)
            empty = [await report(name) for name in members][-1]
            leader = empty["leader"]
            follower, returning = (name for name in members if name != leader)
            # A renewal may wait for the leader's full collection, and then for the followers'.
            await post(leader, "lock", ttl=10)
            await post(follower, "lock", ttl=10)
            for first in range(0, ITEMS, FILL_ITEMS):
                await post(leader, "put", first=first, count=FILL_ITEMS)
            before = [await report(name) for name in members][-1]

            is_over = False
            async with asyncio.TaskGroup() as callers:
                for name in (leader, follower):
                    await post(name, "lock", ttl=2)
                    for _ in range(4):
                        callers.create_task(load(name))
                await snapshots(*members)
                await report(leader, lambda now: now["comparisons"] > before["comparisons"] + 20)
                processes[returning].kill()
                missed = len(durations) + 100
                await report(leader, lambda _: len(durations) > missed)
                index, _ = await snapshots(leader, follower)
                start(returning)
                await report(returning, lambda now: now["snapshot"] >= index)
                await snapshots(*members)
                is_over = True
            reports = {name: await report(name) for name in members}

    print(f"{len(durations)} calls, the longest {max(durations):.2f} s", before, reports)
    assert "Receiving the snapshot" in (tmp_path / f"{returning}.log").read_text()
    for name, after in reports.items():
        assert (after["term"], after["leader"]) == (empty["term"], leader)
        assert after["locks"] == (0 if name == returning else 2)
        assert (after["items"], after["visits"]) == (ITEMS, before["visits"] + len(durations))
        assert " ERROR " not in (tmp_path / f"{name}.log").read_text()
