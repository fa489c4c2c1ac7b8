"""Open the secret file by which a node proves to other members who it is."""

from __future__ import annotations

import asyncio
import logging

from rafthttp.http.security.identity import Identity
from rafthttp.http.security.secret_files import follow, new_secret, read_lines, shared_secret_file
from rafthttp.node.settings import NodeSettings
from rafthttp.raft.errors import ConfigError
from rafthttp.raft.support.supervisor import Supervisor
from rafthttp.raft.types import ServerID

_log = logging.getLogger("rafthttp.node")


async def open_identity(server_id: ServerID, settings: NodeSettings, tasks: Supervisor) -> Identity:
    """Read the members' secret, and follow its changes until `tasks` is closed.

    Without a secret file, this user's programs on this machine share one.

    Args:
        server_id: The node.
        settings: Names the file, and the networks that need no secret.
        tasks: Those of the node.

    Raises:
        ConfigError: The file cannot be used, or a secret is too short.
    """
    path, trust = settings.secret_file, settings.trust or ()
    if path is None:
        try:
            path = await asyncio.to_thread(shared_secret_file)
        except ConfigError as error:
            if settings.members:
                raise
            # A node that runs alone has no members to talk to, so a secret that nobody else knows
            # is enough.
            _log.info("%s: clients of this machine cannot sign: %s", server_id, error)
            return Identity(server_id, [new_secret()], trust=trust)
    lines = await asyncio.to_thread(read_lines, path)
    identity = Identity(server_id, lines, trust=trust)

    def change(new: tuple[str, ...]) -> None:
        nonlocal lines
        identity.secrets = lines = new

    tasks.keep("follows the secret file", lambda: follow(path, lines, change))
    return identity
