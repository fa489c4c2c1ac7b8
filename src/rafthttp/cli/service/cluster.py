"""`rafthttp cluster`: start, watch and stop several `rafthttp serve` processes on this machine.

`form_cluster` has written their data directories and their secret, so they elect a leader at once.
"""

from __future__ import annotations

import asyncio
import errno
import json
import os
import signal
import sys
from argparse import Namespace
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from rafthttp import form_cluster
from rafthttp.cli.options import (
    file_path,
    number_between,
)
from rafthttp.cli.output import (
    CommandFailedError,
    note,
    out,
)
from rafthttp.cli.parser import Parser
from rafthttp.http.security.secret_files import copy_shared_secret
from rafthttp.support.temporary import temporary_directory
from rafthttp.system import HAS_UNIX_SIGNALS, needs_unix

if TYPE_CHECKING:
    import httpx

_HOST: Final = "127.0.0.1"
_NODES_MAX: Final = 9
# Three processes start on two cores in two seconds. A busy machine takes several times as long.
_READY_SECONDS: Final = 60.0
_POLL_SECONDS: Final = 0.1
# A node has this long to stop after SIGTERM, then it is killed. A healthy one takes a tenth of it.
_STOP_SECONDS: Final = 1.5
_LOG_LINES: Final = 5
# This file next to the nodes' directories keeps the ports that their data belong to.
_MADE_FOR: Final = "cluster.json"
_IN_USE: Final = os.strerror(errno.EADDRINUSE).lower()


@dataclass(slots=True)
class _NodeChild:
    """One node's process."""

    node_id: str
    url: str
    log: Path
    process: asyncio.subprocess.Process

    def last_lines(self) -> str:
        """Return the last lines of its log, with its id before each."""
        return "\n".join(f"  {self.node_id}: {line}" for line in self._log_lines()[-_LOG_LINES:])

    def last_line(self) -> str:
        """Return the last line of its log."""
        lines = self._log_lines() or ["it logged nothing"]
        return lines[-1].removeprefix("rafthttp: ")

    def _log_lines(self) -> list[str]:
        try:
            return self.log.read_text("utf-8", "replace").splitlines()
        except OSError:
            return []

    def end(self) -> str:
        """Describe how the process ended."""
        code = self.process.returncode or 0
        if code >= 0:
            return f"{self.node_id} ended with exit code {code}"
        return f"{self.node_id} was killed by {signal.Signals(-code).name}"


def cluster_options(parser: Parser) -> None:
    """Add the options."""
    parser.option("--nodes", "COUNT", "how many members", number_between(1, _NODES_MAX), 3)
    parser.option(
        "--port",
        "PORT",
        "the first member's port; the others follow",
        number_between(1, 65535),
        8101,
    )
    parser.option(
        "--data-dir", "DIR", "keep the data there; by default they are gone at the end", file_path
    )


def cluster(options: Namespace) -> None:
    """Start one process and one port a node."""
    if not HAS_UNIX_SIGNALS:
        alternative = "run your own application with `rafthttp dev`"
        raise CommandFailedError(needs_unix("`rafthttp cluster`", alternative))
    import httpx  # noqa: F401 - if it is missing, nothing is started

    nodes, port, data_dir = options.nodes, options.port, options.data_dir
    if port + nodes - 1 > 65535:
        raise CommandFailedError(
            f"there are not {nodes} ports from {port} to 65535: choose a lower --port"
        )
    if data_dir is not None:
        _check_made_for(data_dir, nodes, port)
    asyncio.run(_run(nodes, port, data_dir))


def _check_made_for(data_dir: Path, nodes: int, port: int) -> None:
    """Refuse ports other than before: the data contain the addresses of the nodes."""
    try:
        made: dict[str, Any] = json.loads((data_dir / _MADE_FOR).read_text("utf-8"))
        first, most = int(made["port"]), int(made["nodes"])
    except (OSError, ValueError, KeyError, TypeError):
        return  # there are no data yet; if they cannot be read, the nodes report it
    if port != first:
        raise CommandFailedError(
            f"{data_dir} has the data of a cluster whose first port is {first}:"
            f" use --port {first}, or another --data-dir"
        )
    if nodes < most:
        raise CommandFailedError(
            f"{data_dir} has the data of a cluster of {most} nodes: use --nodes {most}"
        )


def _note_made_for(data_dir: Path, nodes: int, port: int) -> None:
    try:
        (data_dir / _MADE_FOR).write_text(json.dumps({"port": port, "nodes": nodes}) + "\n")
    except OSError as error:
        raise CommandFailedError(f"cannot write to {data_dir}: {error.strerror}") from None


async def _run(nodes: int, port: int, data_dir: Path | None) -> None:
    stop = asyncio.Event()
    loop = asyncio.get_running_loop()
    for number in (signal.SIGINT, signal.SIGTERM):
        loop.add_signal_handler(number, stop.set)
    async with AsyncExitStack() as stack:
        if data_dir is None:
            data_dir = stack.enter_context(temporary_directory())
            # Nobody knows this directory, so use the secret that the other commands find.
            copy_shared_secret(data_dir / "secret")
        children = await stack.enter_async_context(_started(nodes, port, data_dir))
        stopped = asyncio.create_task(stop.wait())
        ready = asyncio.create_task(_ready(children))
        watch: asyncio.Task[None] | None = None
        try:
            await asyncio.wait({ready, stopped}, return_when=asyncio.FIRST_COMPLETED)
            if not stopped.done():
                leader = ready.result()
                _note_made_for(data_dir, nodes, port)
                _print_introduction(children, leader)
                watch = asyncio.create_task(_watch(children))
                await asyncio.wait({watch, stopped}, return_when=asyncio.FIRST_COMPLETED)
            if stopped.done():
                out("stopping")
            elif watch is not None:
                watch.result()
        finally:
            tasks: list[asyncio.Task[Any]] = [stopped, ready, *([watch] if watch else [])]
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)


@asynccontextmanager
async def _started(nodes: int, port: int, data_dir: Path) -> AsyncGenerator[list[_NodeChild]]:
    children: list[_NodeChild] = []
    try:
        addresses = [f"{_HOST}:{port + number}" for number in range(nodes)]
        for settings in await asyncio.to_thread(_form, data_dir, addresses):
            child = await _start(settings, data_dir)
            children.append(child)  # at once, so that it is stopped if the next one fails to start
        yield children
    finally:
        await _stop(children)


def _form(data_dir: Path, addresses: list[str]) -> list[dict[str, str]]:
    try:
        return form_cluster(data_dir, addresses)
    except OSError as error:
        raise CommandFailedError(f"cannot write to {data_dir}: {error.strerror}") from None


async def _start(settings: dict[str, str], data_dir: Path) -> _NodeChild:
    """Start one node with these environment variables."""
    node_id, address = settings["RAFTHTTP_ID"], settings["RAFTHTTP_ADDRESS"]
    log = data_dir / f"{node_id}.log"
    try:
        output = await asyncio.to_thread(log.open, "ab")
    except OSError as error:
        raise CommandFailedError(f"cannot write to {data_dir}: {error.strerror}") from None
    with output:
        process = await asyncio.create_subprocess_exec(
            sys.executable,
            *("-m", "rafthttp", "serve", "--listen", address, "--stop-with-stdin"),
            env=os.environ | settings,
            stdin=asyncio.subprocess.PIPE,  # closes with this process, however it ends
            stdout=output,
            stderr=output,
            start_new_session=True,  # Ctrl-C is for this process; it stops the others
        )
    return _NodeChild(node_id, f"http://{address}", log, process)


async def _stop(children: list[_NodeChild]) -> None:
    running = [child.process for child in children if child.process.returncode is None]
    _send_signal(running, signal.SIGTERM)
    try:
        async with asyncio.timeout(_STOP_SECONDS):
            await asyncio.gather(*(process.wait() for process in running))
    except TimeoutError:
        _send_signal(running, signal.SIGKILL)
        await asyncio.gather(*(process.wait() for process in running))


def _send_signal(processes: list[asyncio.subprocess.Process], number: signal.Signals) -> None:
    # `Process.send_signal` collects a child that has just ended. asyncio then logs a warning.
    for process in processes:
        if process.returncode is None:
            with suppress(ProcessLookupError):
                os.kill(process.pid, number)


async def _watch(children: list[_NodeChild]) -> None:
    """Report each process that ends.

    Raises:
        CommandFailedError: all of them have ended.
    """

    async def report(child: _NodeChild) -> None:
        await child.process.wait()
        if child.process.returncode == 0:
            out(f"{child.node_id} has left the cluster and stopped")
        else:
            note(f"{child.end()}; its last log lines:\n{child.last_lines()}")

    await asyncio.gather(*(report(child) for child in children))
    raise CommandFailedError("all nodes have ended")


async def _ready(children: list[_NodeChild]) -> str:
    """Wait until all nodes are members of one cluster, and return the leader's id."""
    import httpx

    async with httpx.AsyncClient(trust_env=False, timeout=2.0) as client:
        try:
            async with asyncio.timeout(_READY_SECONDS):
                while True:
                    leaders = {await _leader_of(client, child, len(children)) for child in children}
                    leader = leaders.pop()
                    if leader is not None and not leaders:
                        return leader
                    _check_alive(children)
                    await asyncio.sleep(_POLL_SECONDS)
        except TimeoutError:
            words = "\n".join(child.last_lines() for child in children)
            note(words)
            raise CommandFailedError(
                f"the nodes did not form a cluster within {_READY_SECONDS:g} s"
            ) from None


def _check_alive(children: list[_NodeChild]) -> None:
    for child in children:
        if child.process.returncode is not None:
            line = child.last_line()
            hint = "; choose another with --port (make run PORT=...)" if _IN_USE in line else ""
            raise CommandFailedError(f"{child.end()}: {line}{hint}")


async def _leader_of(client: httpx.AsyncClient, child: _NodeChild, voters: int) -> str | None:
    """Return the leader that this node follows, or None until it sees all voters."""
    import httpx

    try:
        status: dict[str, Any] = (await client.get(f"{child.url}/status")).json()
        if status["pid"] != child.process.pid:
            return None  # another process has the port; the node is about to report that and end
        voting = [server for server in status["servers"] if server["suffrage"] == "voter"]
        leader = status["leader"]
        return str(leader["id"]) if leader is not None and len(voting) == voters else None
    except (httpx.HTTPError, ValueError, KeyError):
        return None


def _print_introduction(children: list[_NodeChild], leader: str) -> None:
    out(f"{leader} leads a cluster of {len(children)}.")
    out()
    for child in children:
        role = "  leader" if child.node_id == leader else ""
        out(f"  {child.node_id}  {child.url}  pid {child.process.pid}{role}")
    first, second, third = (children[i % len(children)].url for i in range(3))
    out()
    out("Any node answers:")
    out()
    out(f"  curl -X PUT --data-binary 'hello' {second}/kv/greeting")
    out(f"  curl {third}/kv/greeting")
    out(f"  curl '{first}/kv?prefix=gr'")
    out(f"  curl {second}/status")
    out()
    # That of a follower, which still answers when the user tries what happens without the leader.
    follower = next((child for child in children if child.node_id != leader), children[0])
    out(f"Dashboard: {follower.url}/")
    out()
    out("Ctrl-C stops them.")
