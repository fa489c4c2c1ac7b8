"""A member of a Go program's cluster: it prints what the cluster commits.

    python examples/follow_cluster.py NAME HOST:PORT DATA_DIR

The program must use hashicorp/raft's own TCP transport. Let its leader add this member with
`raft.AddNonvoter("NAME", "HOST:PORT", 0, 0)`.
"""

import asyncio
import sys
from typing import BinaryIO

from rafthttp import FSM, Config, Log, ServerID
from rafthttp.raft import FileSnapshotStore, NetworkTransport, Raft, SqliteStore, TCPStreamLayer


class Follower(FSM):
    """Has no `snapshot`, because the cluster's own members take snapshots."""

    def apply(self, log: Log) -> None:
        """Print a command. The cluster's program defines what its bytes mean."""
        print(f"{log.index}: {log.data!r}", flush=True)

    def restore(self, source: BinaryIO) -> None:
        """Read the state that the cluster had before the first command that comes here."""
        print(f"a snapshot of {len(source.read())} bytes", flush=True)


async def main(name: str, address: str, data_dir: str) -> None:
    """Run the member until it is killed."""
    host, _, port = address.rpartition(":")
    log_store = SqliteStore.open(data_dir, ServerID(name))
    snapshots = FileSnapshotStore(f"{data_dir}/snapshots")
    transport = NetworkTransport(await TCPStreamLayer.listen(host, int(port)))
    await Raft.start(Config(ServerID(name)), Follower(), log_store, snapshots, transport)
    await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
