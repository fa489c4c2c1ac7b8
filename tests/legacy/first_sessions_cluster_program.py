"""Three servers of the first release with sessions. The third misses the requests of `write`."""

import asyncio
import sys
from pathlib import Path

from first_sessions_program import IS_FIRST, Notes

from rafthttp import Config, Configuration, RaftError, Server, SessionFSM

if IS_FIRST:
    from rafthttp import InmemNetwork, InmemTransport, Raft, SqliteStore, bootstrap_cluster
else:
    from rafthttp.raft import InmemNetwork, InmemTransport, Raft, SqliteStore

SESSION = b"k" * 16
NAMES = ("n1", "n2", "n3")


def envelope(kind, a=0, b=0):
    return b"\xf7RHSES\x01" + bytes([kind]) + SESSION + a.to_bytes(8) + b.to_bytes(8)


async def on_leader(servers, call):
    while True:
        for server in servers:
            try:
                return await call(server)
            except RaftError:
                await asyncio.sleep(0.01)


async def main(directory, step="read"):
    network, servers, machines = InmemNetwork(), [], []
    members = Configuration(tuple(Server(name, f"{name}:1") for name in NAMES))
    for name in NAMES:
        store, config = SqliteStore.open(Path(directory, name), name), Config(name)
        if step == "write":
            await bootstrap_cluster(config, store, store, None, members)
            if name == "n3":
                store.close()
                break
        machines.append(Notes())
        transport = InmemTransport(network, f"{name}:1")
        fsm = SessionFSM(machines[-1])
        stores = (store, store) if IS_FIRST else (store,)
        servers.append(await Raft.start(config, fsm, *stores, None, transport))
    if step == "write":
        requests = [envelope(2, sequence, 0) + b"%d" % sequence for sequence in (2, 1, 2, 3)]
        for data in (envelope(1), *requests):
            await on_leader(servers, lambda server, data=data: server.apply(data))
    while not all("3" in machine.notes for machine in machines):  # noqa: ASYNC110
        await asyncio.sleep(0.01)
    print(*("".join(machine.notes) for machine in machines))
    for server in servers:
        await server.shutdown()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
