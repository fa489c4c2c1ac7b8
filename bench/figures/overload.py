"""Offer a cluster ten times the load that it can store.

    python -m bench.figures.overload [--quick] [--directory DIR]

Each case has three new members of `bench.peers.overload_app`. Every connection to a member passes a
relay that carries 1 MiB a second, so the links are the limit, and not the processors. The writer is
a follower's `Node`, or an `AsyncClient`. It first finds its best rate with a few tasks. Then it
begins calls at ten times that rate, whether earlier ones have ended or not. Beside them it holds a
lock with a ttl of 4 s, and writes a small value five times a second. The cluster is back to normal
when all calls have ended, and one more has stored its value.
"""

from __future__ import annotations

import asyncio
import json
import subprocess
import tempfile
import urllib.request
from contextlib import AsyncExitStack, closing, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

from bench.figures.figure import Figure, Line, main, mib
from bench.peers import services
from bench.peers.base import free_ports, rss_bytes, wait_until
from harness.releases import ROOT, Library
from rafthttp import form_cluster

_LINK_BYTES_A_SECOND: Final = 1 << 20
_VALUES: Final = {"1 KiB": (1 << 10, 128), "128 KiB": (128 << 10, 8)}
"""The size, and the number of tasks that fill the links."""


async def _pump(source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
    with closing(sink), suppress(OSError):
        while data := await source.read(1 << 16):
            sink.write(data)
            await sink.drain()
            await asyncio.sleep(len(data) / _LINK_BYTES_A_SECOND)


async def _relay(port: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with closing(writer), suppress(OSError, asyncio.CancelledError):
        answers, requests = await asyncio.open_connection("127.0.0.1", port)
        await asyncio.gather(_pump(reader, requests), _pump(answers, writer))


def _get(port: int, path: str, seconds: float = 10) -> dict[str, Any]:
    return services.call(urllib.request.Request(f"http://127.0.0.1:{port}{path}"), seconds)


def _json_of(command: list[str], environment: dict[str, str], seconds: float) -> Any:
    return json.loads(subprocess.check_output(command, env=environment, timeout=seconds))


def _has_leader(ports: list[int]) -> bool:
    try:
        states = sorted(_get(port, "/role")["state"].lower() for port in ports)
    except (OSError, KeyError):
        return False
    return states == ["follower", "follower", "leader"]


async def run_case(root: Path, through: str, values: str, seconds: float) -> dict[str, Any]:
    """Start a cluster, overload it, and return the numbers."""
    library, (size, tasks), free = Library("today", ROOT / "src"), _VALUES[values], free_ports(6)
    ports, addresses = free[:3], [f"127.0.0.1:{port}" for port in free[3:]]
    members, pids = form_cluster(root, addresses), []
    async with AsyncExitStack() as stack:
        for port, relayed, settings in zip(ports, free[3:], members, strict=True):
            relay = await asyncio.start_server(partial(_relay, port), "127.0.0.1", relayed)
            stack.callback(relay.close)
            command = library.command("uvicorn", "bench.peers.overload_app:app", f"--port={port}")
            process = services.quiet(command, library.environment(root) | settings)
            stack.enter_context(process)
            stack.callback(process.kill)
            pids.append(process.pid)
        await asyncio.to_thread(wait_until, partial(_has_leader, ports), "an election")
        roles = {port: await asyncio.to_thread(_get, port, "/role") for port in ports}
        before = [rss_bytes(pid) for pid in pids]
        if through == "Node":
            follower = next(port for port in ports if roles[port]["state"].lower() == "follower")
            path = f"/load?size={size}&tasks={tasks}&seconds={seconds}"
            load = asyncio.ensure_future(asyncio.to_thread(_get, follower, path, seconds + 120))
        else:
            # In this process, a busy client would hold up the relays.
            key_file = members[0]["RAFTHTTP_SECRET_FILE"]
            given = json.dumps([addresses, key_file, size, tasks, seconds])
            command = library.command("bench.peers.overload_load", given)
            ask = partial(_json_of, command, library.environment(root), seconds + 120)
            load = asyncio.ensure_future(asyncio.to_thread(ask))
        growth = 0
        while not load.done():
            await asyncio.wait([load], timeout=0.25)
            growth = max(growth, *(rss_bytes(p) - b for p, b in zip(pids, before, strict=True)))
        terms = [(await asyncio.to_thread(_get, port, "/role"))["term"] for port in ports]
        new_terms = max(terms) - max(role["term"] for role in roles.values())
        return load.result() | {"growth_bytes": growth, "new_terms": new_terms}


def lines_of(case: str, found: dict[str, Any]) -> list[Line]:
    """Return the rows of one case."""
    share = found["rate"] / found["best_rate"]
    soon = found["refused_soon"] / found["failed"] if found["failed"] else None
    harm = found["small_failed"], found["locks_lost"], found["new_terms"]
    growth, normal = found["growth_bytes"], found["normal_after_s"]
    stored = f"{share:.0%} of {found['best_rate']:,.1f}/s, offered {found['offered_rate']:,.0f}/s"
    return [
        Line(f"{case}: stored", stored, "≥ 80 %", share >= 0.8, found),
        Line(
            f"{case}: the rest, refused as definite within 1 s",
            "no call failed" if soon is None else f"{soon:.1%}",
            "≥ 99 %",
            None if soon is None else soon >= 0.99,
        ),
        Line(
            f"{case}: small commands that failed / locks lost / new terms",
            " / ".join(map(str, harm)) + f", slowest command {found['small_max_s']:.2f} s",
            "0 / 0 / 0",
            not any(harm),
        ),
        Line(f"{case}: growth of a member's memory", mib(growth), "≤ 200 MiB", growth <= 200 << 20),
        Line(
            f"{case}: back to normal",
            "not within a minute" if normal is None else f"{normal:.1f} s",
            "≤ 2 s",
            normal is not None and normal <= 2,
        ),
    ]


def measure(quick: bool, directory: Path | None) -> Figure:
    """Measure small and large values, through `Node` and through a client."""
    lines: list[Line] = []
    for values in _VALUES:
        for through in ("Node", "Client"):
            with tempfile.TemporaryDirectory(prefix="bench-", dir=directory) as root:
                found = asyncio.run(run_case(Path(root), through, values, 4 if quick else 30))
            lines += lines_of(f"{values} through `{through}`", found)
    return Figure("Ten times the load that can be stored", lines)


if __name__ == "__main__":
    main(measure)
