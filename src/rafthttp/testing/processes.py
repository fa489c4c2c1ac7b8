"""`TestCluster`: your own application as several processes that form one cluster.

For tests, and for `rafthttp dev`. The application is not changed: each process gets its settings
from the variables that `Node` reads.
"""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import sys
import tempfile
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, field
from functools import partial
from http.client import OK
from pathlib import Path
from typing import Final, Self

import msgspec

from rafthttp.http.administrator import Administrator
from rafthttp.http.outgoing.dial import dial_tcp
from rafthttp.http.outgoing.requests import MemberClient
from rafthttp.http.security.identity import Identity
from rafthttp.http.security.roles import Role, role_key
from rafthttp.http.security.secret_files import read_lines, write_secret
from rafthttp.http.validation import parse_address
from rafthttp.node.agreement import STATE, WHOLE
from rafthttp.node.membership.form_cluster import form_cluster
from rafthttp.raft.errors import RaftHttpError
from rafthttp.raft.support.durations import Duration, seconds_of
from rafthttp.raft.support.tasks import start_task
from rafthttp.state.replica.whole_state import WholeState
from rafthttp.testing.member_relay import MemberRelay

FINDING: Final = "MISTAKE IN THE APPLICATION: "
"""Begins a line in which a member prints what its `Inspector` has found."""

_OUTPUT_LINES: Final = 1000
_FINDINGS_MAX: Final = 10
_STOP_SECONDS: Final = 10.0
_POLL_SECONDS: Final = 0.05


@dataclass(slots=True)
class Member:
    """One process of the application.

    Attributes:
        id: its name in the cluster.
        url: where to send requests to it.
        app: what it serves, as `MODULE:ATTRIBUTE`.
        environment: its own environment variables.
        output: the last lines that it printed or logged.
        paused: whether it was stopped with `TestCluster.pause`.
    """

    id: str
    url: str
    app: str
    environment: dict[str, str]
    output: deque[str] = field(default_factory=lambda: deque[str](maxlen=_OUTPUT_LINES))
    paused: bool = False
    process: asyncio.subprocess.Process | None = None
    reading: asyncio.Task[None] | None = None

    @property
    def runs(self) -> bool:
        """Whether its process runs, paused or not."""
        return self.process is not None and self.process.returncode is None


class TestCluster:
    """Runs an ASGI application as several members of a cluster, as long as its `async with` block.

        async with TestCluster("app:app", 3) as cluster:
            httpx.post(f"{cluster.url('n1')}/seats/A1?user=ann").raise_for_status()
            await cluster.kill("n1")
            await cluster.ready()
            assert httpx.get(f"{cluster.url('n2')}/seats").json() == {"A1": "ann"}

    Each member is a real process with a port and a data directory of its own. If the block ends
    without an exception, the states of all members that run are compared (`compare`).

    Args:
        app: the application or a function that makes it, as uvicorn takes it: `MODULE:ATTRIBUTE`.
            A function can also be passed itself, if it stands at the top level of a module.
        size: how many members.
        environment: further environment variables of all processes.
        ports: where the members serve. By default, free ports are found.
        on_output: called with the id of a member and each line that it prints.

    Attributes:
        members: by id: `n1`, `n2` and so on.
        client_environment: the variables with which a `Client()` uses this cluster.
    """

    __test__ = False  # it is no test, although pytest would take it for one

    def __init__(
        self,
        app: str | Callable[[], object],
        size: int = 3,
        *,
        environment: Mapping[str, str] | None = None,
        ports: Iterable[int] = (),
        on_output: Callable[[str, str], None] | None = None,
    ) -> None:
        self.members: dict[str, Member] = {}
        self.client_environment: dict[str, str] = {}
        self._app, self._size = _target(app), size
        self._environment = dict(environment or {})
        self._ports = list(ports)
        self._on_output = on_output
        self._cut: set[tuple[str, str]] = set()
        self._findings: dict[str, None] = {}
        """Of all processes so far, in their order. Each member finds the same after a command."""
        self._relays: list[MemberRelay] = []
        self._stack = AsyncExitStack()

    async def __aenter__(self) -> Self:
        async with AsyncExitStack() as stack:
            directory = Path(
                stack.enter_context(
                    tempfile.TemporaryDirectory(prefix="rafthttp-", ignore_cleanup_errors=True)
                )
            )
            stack.push_async_callback(self._close)
            ports = _free_ports(2 * self._size)
            relayed = ports[self._size :]
            settings = form_cluster(directory, [f"127.0.0.1:{port}" for port in relayed])
            for own, port, environment in zip(
                self._ports or ports[: self._size], relayed, settings, strict=True
            ):
                name = environment["RAFTHTTP_ID"]
                relay = MemberRelay(own, partial(self._is_cut, name))
                await relay.listen(port)
                self._relays.append(relay)
                self.members[name] = Member(
                    name, f"http://127.0.0.1:{own}", self._app, {**self._environment, **environment}
                )
            secret = read_lines(Path(settings[0]["RAFTHTTP_SECRET_FILE"]))[0]
            write_secret(directory / "client.key", role_key(secret, Role.CLIENT))
            self.client_environment = {
                "RAFTHTTP_MEMBERS": ",".join(map(self.url, self.members)),
                "RAFTHTTP_CLIENT_KEY_FILE": str(directory / "client.key"),
            }
            for name in self.members:
                await self.start(name)
            await self.ready()
            self._stack = stack.pop_all()
        return self

    async def __aexit__(self, _: object, error: BaseException | None, __: object) -> None:
        try:
            if error is None:
                self.heal()
                await self.compare()
            else:  # pytest shows this with the failure
                sys.stderr.write("\n".join([*map(self._last_lines, self.members), ""]))
        finally:
            await self.stop_all()

    async def stop_all(self) -> None:
        """Stop all members as a service manager does, and delete their data."""
        await self._stack.aclose()

    def url(self, member_id: str) -> str:
        """Return the URL at which clients reach a member."""
        return self.members[member_id].url

    async def start(self, member_id: str, app: str | Callable[[], object] | None = None) -> None:
        """Start a member that does not run, with the data that it had.

        Args:
            member_id: the member.
            app: another application from now on, such as the next release.
        """
        member = self.members[member_id]
        if member.runs:
            raise RuntimeError(f"{member_id} is running")
        member.app = _target(app) if app else member.app
        member.process = process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", "rafthttp.testing.application"),
            *(member.app, member.url.rpartition(":")[2]),
            env={
                **os.environ,
                "PYTHONPATH": os.pathsep.join(sys.path),  # so that it finds the same modules
                **member.environment,
            },
            stdin=asyncio.subprocess.PIPE,  # closes with this process, which ends the member
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
            # Ctrl-C is for this process. If it dies, the system wakes and ends a paused member,
            # which would not notice that its stdin is closed.
            process_group=0,
        )
        member.paused = False
        member.reading = start_task(self._read(member, process))

    async def kill(self, member_id: str) -> None:
        """End a member's process as a crash does (SIGKILL)."""
        self._send(member_id, signal.SIGKILL)
        await self._ended(self.members[member_id])

    async def stop(self, member_id: str) -> None:
        """Stop a member as a service manager does (SIGTERM), and wait until it has ended."""
        self._send(member_id, signal.SIGTERM)
        await self._ended(self.members[member_id])

    def pause(self, member_id: str) -> None:
        """Let a member's process stand still, as an overloaded host would."""
        self._send(member_id, signal.SIGSTOP)
        self.members[member_id].paused = True

    def resume(self, member_id: str) -> None:
        """Let a paused member go on."""
        self._send(member_id, signal.SIGCONT)
        self.members[member_id].paused = False

    def partition(self, *member_ids: str) -> None:
        """Cut these members off from all others. Clients still reach every member."""
        inside = set(member_ids)
        for one in self.members:
            for other in self.members:
                if (one in inside) != (other in inside):
                    self._cut.add((one, other))
        for relay in self._relays:
            relay.cut()

    def heal(self) -> None:
        """Connect all members again."""
        self._cut.clear()

    async def ready(self, *member_ids: str, timeout: Duration = 60.0) -> None:
        """Wait until members have caught up with a leader; by default, all that run.

        Raises:
            TimeoutError: they have not in time. The text has the last lines that each one printed.
        """
        timeout = seconds_of(timeout, "timeout")
        waiting = list(member_ids) or [
            one.id for one in self.members.values() if one.runs and not one.paused
        ]
        try:
            async with asyncio.timeout(timeout):
                while waiting:
                    if await _is_ready(self.members[waiting[-1]].url):
                        waiting.pop()
                        continue
                    self._check_runs(waiting[-1])
                    await asyncio.sleep(_POLL_SECONDS)
        except TimeoutError:
            raise TimeoutError(
                f"{', '.join(waiting)} did not get ready in {timeout:g} s\n"
                + "\n".join(map(self._last_lines, self.members))
            ) from None

    async def leader(self, timeout: Duration = 60.0) -> str:
        """Wait until a member leads that runs and reaches a majority, and return its id.

        Raises:
            TimeoutError: there is no such leader in time.
        """
        timeout = seconds_of(timeout, "timeout")
        secrets = read_lines(Path(self.members["n1"].environment["RAFTHTTP_SECRET_FILE"]))
        try:
            async with asyncio.timeout(timeout), Administrator(secrets, dial_tcp()) as admin:
                while True:
                    for name in filter(self._can_lead, self.members):
                        address = self.url(name).removeprefix("http://")
                        with suppress(RaftHttpError):  # it is still starting
                            if (await admin.overview(address, timeout))["leader"] == name:
                                return name
                    await asyncio.sleep(_POLL_SECONDS)
        except TimeoutError:
            raise TimeoutError(f"no member became the leader within {timeout:g} s") from None

    async def compare(self, timeout: Duration = 30.0) -> None:
        """Check that all members that run have the same state, also after a restart.

        Members whose `Node` has an `FSM` instead of a `StateMachine` are not compared.

        Raises:
            AssertionError: a command did something else on another member, or has made a value
                that no snapshot can keep; or a query has changed the state. Such a value or query
                also counts on a member that has ended since.
            TimeoutError: the members did not come to the same log index in time.
        """
        timeout = seconds_of(timeout, "timeout")
        members = [one for one in self.members.values() if one.runs and not one.paused]
        secrets = (
            read_lines(Path(members[0].environment["RAFTHTTP_SECRET_FILE"])) if members else ()
        )
        client = MemberClient("/raft", dial_tcp(), identity=Identity("test", secrets))
        try:
            async with asyncio.timeout(timeout):
                while True:
                    states = await asyncio.gather(*(_whole_state(client, one) for one in members))
                    for _, state in states:  # the lines that they printed may not be read yet
                        self._findings |= dict.fromkeys(state.findings if state else ())
                    if self._findings:
                        raise AssertionError("\n".join(list(self._findings)[:_FINDINGS_MAX]))
                    if _are_equal(states):
                        return
                    await asyncio.sleep(_POLL_SECONDS)
        except TimeoutError:
            raise TimeoutError(f"the members' logs were not equal within {timeout:g} s") from None
        finally:
            await client.close()

    def _can_lead(self, member_id: str) -> bool:
        reached = [
            one.id
            for one in self.members.values()
            if one.runs and not one.paused and not self._is_cut(one.id, member_id)
        ]
        return member_id in reached and len(reached) > len(self.members) / 2

    def _is_cut(self, receiver: str, sender: str) -> bool:
        return (sender, receiver) in self._cut

    def _check_runs(self, member_id: str) -> None:
        member = self.members[member_id]
        if not member.runs:
            code = None if member.process is None else member.process.returncode
            raise RuntimeError(f"{member_id} ended with {code}\n{self._last_lines(member_id)}")

    def _last_lines(self, member_id: str) -> str:
        return "\n".join(
            f"{member_id}: {line}" for line in list(self.members[member_id].output)[-20:]
        )

    def _send(self, member_id: str, number: signal.Signals) -> None:
        process = self.members[member_id].process
        if process is None or process.returncode is not None:
            raise RuntimeError(f"{member_id} is not running")
        process.send_signal(number)

    async def _read(self, member: Member, process: asyncio.subprocess.Process) -> None:
        assert process.stdout is not None
        while line := await process.stdout.readline():
            text = line.decode("utf-8", "replace").rstrip()
            member.output.append(text)
            if finding := text.partition(FINDING)[2]:  # the application may have begun the line
                self._findings[finding] = None
            if self._on_output is not None:
                self._on_output(member.id, text)
        await process.wait()

    async def _ended(self, member: Member) -> None:
        if member.process is not None and member.reading is not None:
            try:
                async with asyncio.timeout(_STOP_SECONDS):
                    await member.process.wait()
            except TimeoutError:
                member.process.kill()
            await member.reading

    async def _close(self) -> None:
        for member in self.members.values():
            if member.runs and member.process is not None:
                with suppress(ProcessLookupError):
                    member.process.send_signal(signal.SIGCONT)
                    member.process.terminate()
        await asyncio.gather(*map(self._ended, self.members.values()))
        for relay in self._relays:
            await relay.close()


def _target(app: str | Callable[[], object]) -> str:
    """Return where uvicorn finds an application."""
    return app if isinstance(app, str) else f"{app.__module__}:{app.__qualname__}"


async def _whole_state(client: MemberClient, member: Member) -> tuple[str, WholeState | None]:
    """Ask a member for the checksums of its state; None if it has no `StateMachine`."""
    response = await client.call(
        parse_address(member.environment["RAFTHTTP_ADDRESS"]),
        "PUT",
        f"op={STATE}",
        WHOLE,
        _STOP_SECONDS,
        response_size_bytes_max=1 << 16,
        keep_alive=False,
    )
    if response.status != OK:
        return member.id, None
    return member.id, msgspec.msgpack.decode(response.body, type=WholeState)


def _are_equal(states: Sequence[tuple[str, WholeState | None]]) -> bool:
    """Return whether all members have the same state; False if some lag.

    Raises:
        AssertionError: they have not, and never will.
    """
    known = {name: state for name, state in states if state is not None}
    for name, state in known.items():
        if state.failure is not None:
            raise AssertionError(f"no snapshot can keep the state of {name}: {state.failure}")
        if state.checksum != state.restored_checksum:
            raise AssertionError(
                f"{name} would have another state after a restart: a snapshot does not bring one of"
                " its values back as it is"
            )
    if len({state.index for state in known.values()}) > 1:
        return False
    if len({state.checksum for state in known.values()}) > 1:
        raise AssertionError(
            "the members' states differ: a command must not use clocks, random numbers, files or"
            " the order of a set. Their checksums: "
            + ", ".join(f"{name} {state.checksum:08x}" for name, state in known.items())
        )
    return True


async def _is_ready(url: str) -> bool:
    """Ask a member whether it has caught up with a leader."""
    host, _, port = url.removeprefix("http://").rpartition(":")
    try:
        async with asyncio.timeout(2):
            reader, writer = await asyncio.open_connection(host, int(port))
            try:
                head = f"GET /raft/readyz HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n"
                writer.write(head.encode())
                status = await reader.readline()
            finally:
                writer.transport.abort()
    except (OSError, TimeoutError):
        return False
    return status.split(b" ")[1:2] == [str(OK).encode()]


def _free_ports(count: int) -> list[int]:
    listeners = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
    ports: list[int] = [listener.getsockname()[1] for listener in listeners]
    for listener in listeners:
        listener.close()
    return ports
