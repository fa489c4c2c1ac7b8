"""What a leader finds out by dialling, before it removes a member on request."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Protocol

from rafthttp.raft.errors import ConfigurationChangeError, RemoteError, TransportError
from rafthttp.raft.support.tasks import start_task
from rafthttp.raft.transport.protocols import NO_STATE
from rafthttp.raft.types import Configuration, Server, ServerID


class _RemovingLeader(Protocol):
    @property
    def id(self) -> ServerID: ...

    async def identify(self, server: Server, *, timeout: float) -> ServerID: ...


async def check_quorum_without(
    leaving: Server, configuration: Configuration, raft: _RemovingLeader, timeout: float
) -> None:
    """Refuse to remove a voter that answers, if the other voters that answer are no quorum.

    A configuration counts as soon as it is in the log (Raft §6). Without a quorum the leader could
    neither commit the removal nor take it back.
    """
    voters = configuration.voters
    if leaving not in voters or len(voters) == 1:  # `Raft` keeps the last voter
        return
    silent = {voter.id for voter in voters} - {raft.id}

    async def dial(voter: Server) -> None:
        with suppress(TransportError):
            if await raft.identify(voter, timeout=timeout) == voter.id:
                silent.remove(voter.id)

    def has_quorum() -> bool:
        return 2 * len(silent - {leaving.id}) < len(voters) - 1

    dials = {start_task(dial(voter)) for voter in voters if voter.id in silent}
    try:
        pending = dials
        while pending and not has_quorum():
            _, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in dials:
            task.cancel()
        await asyncio.gather(*dials, return_exceptions=True)
    if not has_quorum() and leaving.id not in silent:
        raise ConfigurationChangeError(
            f"the cluster would lose its quorum. First start or remove {', '.join(sorted(silent))}"
        )


async def check_state_lost(raft: _RemovingLeader, server: Server, timeout: float) -> None:
    """Ask the server itself, at its address: only the server knows that its state is lost."""
    try:
        if server.id != raft.id:  # a leader has its state
            await raft.identify(server, timeout=timeout)
    except RemoteError as error:
        if error.code == NO_STATE:
            return
        raise ConfigurationChangeError(f"{server.address} answered: {error}") from error
    except TransportError as error:
        raise ConfigurationChangeError(
            f"{server.address} cannot be reached from server {raft.id}: {error}"
        ) from error
    raise ConfigurationChangeError(
        f"the server at {server.address} still has its state: it is a member, and need not join"
    )
