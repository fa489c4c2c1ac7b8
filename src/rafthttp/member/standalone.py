"""`StandaloneSetup`: how a member without an application finds its cluster."""

from __future__ import annotations

import asyncio

from rafthttp.member.assembly import MemberSetup
from rafthttp.member.membership.member import Membership
from rafthttp.member.settings import NodeSettings
from rafthttp.member.stores import Stores
from rafthttp.raft.config import Config
from rafthttp.raft.offline.recover import get_configuration
from rafthttp.raft.types import ServerAddress


class StandaloneSetup(MemberSetup):
    """Runs alone on purpose if it has no list of members."""

    async def membership(
        self, config: Config, address: ServerAddress, settings: NodeSettings, stores: Stores
    ) -> Membership:
        """Return what makes the node a member.

        A member that runs alone begins at once, and then counts as the only one on its list. So it
        passes the readiness probe, and stores a new address.
        """
        assert stores.snapshots is not None, "it has a data directory"
        membership = await super().membership(config, address, settings, stores)
        if not settings.members:
            stored = await asyncio.to_thread(get_configuration, stores.log, stores.snapshots)
            if len(stored.configuration.servers) == 1:
                membership = await Membership.open(config, address, (address,), stores)
        return membership
