"""A job whose process also leads, and fails between the effect of a run and the run's end."""

import sys
from pathlib import Path

import httpx
import pytest

from harness.waiting import until
from rafthttp.testing import TestCluster

APP = """
import asyncio
from starlette.applications import Starlette
from starlette.responses import JSONResponse
from starlette.routing import Route
from rafthttp import Node, StateMachine, command

class Imports(StateMachine):
    count: int

    @command
    def add(self) -> int:
        self.count += 1
        return self.count

node = Node(Imports)

@node.job(once=True, ttl=2)
async def work(lock):
    print("effect", lock.fence, await node.call_once("import", Imports.add), node.id, flush=True)
    try:
        await asyncio.Future()
    finally:
        print("cancelled", lock.fence, lock.lost, flush=True)

async def transfer(request):
    await node.read()
    if node.leader.id == node.id != request.path_params["to"]:
        await node.leadership_transfer(request.path_params["to"])
    return JSONResponse(node.leader.id)

app = node.mount(Starlette(routes=[Route("/transfer/{to}", transfer)]))
"""


async def test_a_run_is_repeated_and_has_its_effect_once_when_the_leader_is_paused_or_killed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "importing.py").write_text(APP)
    monkeypatch.setattr(sys, "path", [str(tmp_path), *sys.path])
    lines: list[str] = []

    def effects() -> list[list[str]]:
        return [line.split()[1:] for line in lines if line.startswith("effect")]

    async def let_holder_lead() -> tuple[str, str]:
        while True:
            for member in cluster.members.values():
                fence, _, holder = (await until(effects))[-1]
                leader = await http.get(f"{member.url}/transfer/{holder}")
                if leader.text == f'"{holder}"':
                    return fence, holder

    async with (
        TestCluster("importing:app", on_output=lambda _, line: lines.append(line)) as cluster,
        httpx.AsyncClient(timeout=30) as http,
    ):
        fence, paused = await let_holder_lead()
        cluster.pause(paused)
        await until(lambda: effects()[-1][2] != paused, "another process repeats the run")
        cluster.resume(paused)
        await until(lambda: f"cancelled {fence} True" in lines, "the former holder stops")
        _, killed = await let_holder_lead()
        await cluster.kill(killed)
        await until(lambda: effects()[-1][2] != killed, "another process repeats the run")
    fences = [int(fence) for fence, _, _ in effects()]
    assert fences == sorted(set(fences))
    assert {count for _, count, _ in effects()} == {"1"}
