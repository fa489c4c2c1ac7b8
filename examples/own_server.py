"""A member made of the parts of `Node`, in an application's own server, behind its own rule.

    TOKEN=… python examples/own_server.py NAME HOST:PORT DATA_DIR [bootstrap | MEMBER …]

It begins a new cluster, or joins through a MEMBER. SIGTERM stops it, and SIGUSR1 leaves.
"""

import asyncio
import hmac
import os
import signal
import sys
from contextlib import suppress
from typing import BinaryIO

from aiohttp import web

from rafthttp import FSM, Config, Configuration, Log, RaftError, Server, ServerID, http
from rafthttp.raft import NetworkTransport, Raft, SqliteStore, has_existing_state


class Printer(FSM):
    def apply(self, log: Log) -> None:
        print("applied", log.data.decode(), flush=True)

    def restore(self, source: BinaryIO) -> None:
        print("a snapshot of", len(source.read()), "bytes", flush=True)


async def authorize(peer: http.PeerInfo) -> http.Principal | http.Refusal:
    sent, token = peer.headers.get("X-Token") or "", os.environ["TOKEN"]
    is_ours = hmac.compare_digest(sent.encode(), token.encode())
    return http.Principal("a member") if is_ours else http.Refusal()


async def credentials() -> dict[str, str]:
    return {"X-Token": os.environ["TOKEN"]}


async def main(name: str, address: str, data_dir: str, *members: str) -> None:
    signals: list[int] = []
    for number in (signal.SIGTERM, signal.SIGUSR1):
        asyncio.get_running_loop().add_signal_handler(number, signals.append, number)

    handler, app = http.Handler(authorize=authorize), web.Application()
    http.AiohttpEndpoint(handler).mount(app, "/raft")  # beside the application's routes
    server, (host, port) = web.AppRunner(app), address.rsplit(":", 1)
    await server.setup()
    await web.TCPSite(server, host, int(port)).start()

    layer = http.Layer("/raft", address, handler, http.dial_tcp(), headers=credentials)
    own = Server(ServerID(name), layer.address)
    store = SqliteStore.open(data_dir, own.id)
    bootstraps = members == ("bootstrap",)
    if bootstraps and has_existing_state(store, None):
        # If the word stayed in a command line, it would begin a second cluster after a lost disk.
        sys.exit(f"{name} has data: leave out `bootstrap`")
    raft = await Raft.start(Config(own.id), Printer(), store, None, NetworkTransport(layer))
    changes = asyncio.create_task(http.handle_change_requests(raft, handler.requests()))
    try:
        if bootstraps:
            await raft.bootstrap_cluster(Configuration((own,)))
        elif members and own not in raft.get_configuration().configuration.voters:
            await layer.join(own.id, members, timeout=30)
        while not signals:
            with suppress(RaftError):  # only the leader takes commands
                await raft.apply(f"a tick of {name}".encode())
            await asyncio.sleep(0.5)
        if signal.SIGUSR1 in signals:
            present = [one.address for one in raft.get_configuration().configuration]
            await layer.leave(own.id, present, timeout=30)
    finally:
        await raft.shutdown(hand_over=1)  # closes transport, layer, handler and store
        await changes  # it ends with the handler
        await server.cleanup()  # last, because the hand-over needs the port


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
