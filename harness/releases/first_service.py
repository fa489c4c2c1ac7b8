"""Run the key-value service of the first release, as processes of that release's own code."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import httpx

from harness.processes import preloads
from harness.processes.program import Program
from harness.releases.library import FIRST, Library, build
from harness.servers.ports import free_ports
from harness.servers.processes import ServeProcess
from harness.waiting import wait_until


@contextmanager
def first_service(
    directory: Path, *options: str, size: int = 1, library: Library | None = None
) -> Generator[list[ServeProcess]]:
    """Yield the members `n1`, `n2`, … once all of them vote. They are killed at the end.

    With a `library`, that code runs instead, with the flags of the first release.
    """
    release = library or build(FIRST)
    directory.mkdir(parents=True, exist_ok=True)
    members: list[ServeProcess] = []
    with ExitStack() as stack:
        for number, port in enumerate(free_ports(size), 1):
            name = f"n{number}"
            member = ServeProcess(
                name, f"127.0.0.1:{port}", directory / name, directory / f"{name}.log"
            )
            entry = ["--join", members[0].address] if members else ["--bootstrap"]
            command = release.command(
                "rafthttp",
                *("serve", "--id", name, "--listen", member.address, "--data-dir", member.data_dir),
                *("--server-stabilization-time", "0", *entry, *options),
            )
            member.process = Program(
                command,
                env=release.environment(directory),
                log=member.log,
                preloaded=preloads.FASTAPI,
            )
            stack.callback(member.kill)
            members.append(member)
        wait_until(lambda: all(_sees_voters(one, size) for one in members), "all members vote")
        yield members


def _sees_voters(member: ServeProcess, size: int) -> bool:
    assert member.running, member.output()
    try:
        status = httpx.get(f"{member.url}/status", trust_env=False, verify=False).json()  # noqa: S501 - no TLS
    except httpx.TransportError:
        return False
    voters = [server for server in status.get("servers", ()) if server["suffrage"] == "voter"]
    return len(voters) == size and status["leader"] is not None
