"""A replicated dictionary in FastAPI, made of `Handler`, `Layer` and `Raft` alone.

    TOKEN=… NAME=n2 ADDRESS=HOST:PORT JOIN=HOST:PORT uvicorn fastapi_raft:app --port PORT

`POST /bootstrap` lets one member begin the cluster, which the others then join. The data is in the
directory NAME. Ctrl-C stops a member, and `POST /leave` also removes it from the cluster.
"""

import asyncio
import hmac
import json
import logging
import multiprocessing
import os
import signal
import sys
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Annotated, BinaryIO

from fastapi import Depends, FastAPI, Header, HTTPException, Request, Response
from fastapi.responses import JSONResponse, RedirectResponse
from starlette.routing import Route, WebSocketRoute

from rafthttp import (
    FSM,
    BytesSnapshot,
    Config,
    Configuration,
    Log,
    MembershipError,
    NotLeaderError,
    Outcome,
    RaftError,
    Server,
    ServerAddress,
    ServerID,
)
from rafthttp.http import (
    Handler,
    Layer,
    PeerInfo,
    Principal,
    Refusal,
    dial_tcp,
    handle_change_requests,
)
from rafthttp.raft import (
    FileSnapshotStore,
    NetworkTransport,
    Raft,
    SqliteStore,
    has_existing_state,
)

TOKEN = os.environ.get("TOKEN") or sys.exit("set TOKEN to the secret that all members share")
NAME = ServerID(os.environ["NAME"])
ADDRESS = os.environ["ADDRESS"]  # where the other members reach this one
JOIN = os.environ.get("JOIN", "").replace(",", " ").split()

log = logging.getLogger("uvicorn.error")  # beside uvicorn's own lines


# -- the state


class Store(FSM):
    def __init__(self) -> None:
        self.values: dict[str, str] = {}

    def apply(self, log: Log) -> None:  # on every member, in the same order
        key, value = json.loads(log.data)
        self.values[key] = value

    def snapshot(self) -> BytesSnapshot:
        return BytesSnapshot(json.dumps(self.values).encode())

    def restore(self, source: BinaryIO) -> None:
        self.values = json.load(source)


# -- who may send requests


def is_our_token(token: str) -> bool:
    return hmac.compare_digest(token.encode(), TOKEN.encode())


async def authorize(peer: PeerInfo) -> Principal | Refusal:
    return Principal("a member") if is_our_token(peer.headers.get("X-Token") or "") else Refusal()


async def credentials() -> dict[str, str]:
    return {"X-Token": TOKEN}


async def require_token(x_token: Annotated[str, Header()] = "") -> None:
    if not is_our_token(x_token):
        raise HTTPException(401, "send the token in X-Token")


# -- start, join, leave and stop

store = Store()
handler = Handler(authorize=authorize)


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncGenerator[None]:
    layer = Layer("/raft", ADDRESS, handler, dial_tcp(), headers=credentials)
    log_store = SqliteStore.open(NAME, NAME)
    snapshots = FileSnapshotStore(Path(NAME, "snapshots"))
    if not has_existing_state(log_store, snapshots):
        log.info("%s has no data, and waits for a cluster to join or for POST /bootstrap", NAME)
    raft = await Raft.start(Config(NAME), store, log_store, snapshots, NetworkTransport(layer))
    app.state.raft = raft
    app.state.leaves = False
    async with asyncio.TaskGroup() as tasks, AsyncExitStack() as stack:
        stack.push_async_callback(raft.shutdown, hand_over=1)  # closes the handler and the stores
        tasks.create_task(handle_change_requests(raft, handler.requests()))  # ends with the handler
        # In the background: the leader dials this member, whose port opens only after the `yield`.
        joining = tasks.create_task(join(raft, layer))
        try:
            yield
        finally:
            joining.cancel()
        if app.state.leaves:
            await leave(raft, layer)


def list_addresses(raft: Raft) -> list[str]:
    known = [server.address for server in raft.get_configuration().configuration]
    return list(dict.fromkeys([*known, *JOIN, ADDRESS]))


async def join(raft: Raft, layer: Layer) -> None:
    # At every start: a member that has left may still be a voter in its own log.
    while True:
        try:
            await layer.join(NAME, list_addresses(raft), timeout=30)
        except MembershipError as error:
            log.warning("%s; trying again", error)
            await asyncio.sleep(1)
        else:
            log.info("%s has joined the cluster", NAME)
            return


async def leave(raft: Raft, layer: Layer) -> None:
    log.info("%s asks the leader to remove it, for up to 30 s", NAME)
    try:
        await layer.leave(NAME, list_addresses(raft), timeout=30)
    except MembershipError as error:
        log.error("%s. Start %s again, as it may still be a voter", error, NAME)
    else:
        log.info("%s has left the cluster", NAME)


# -- the application

app = FastAPI(lifespan=lifespan, dependencies=[Depends(require_token)])
app.routes.append(Route("/raft", handler))
app.routes.append(WebSocketRoute("/raft", handler))  # for web servers that keep their sockets


@app.exception_handler(RaftError)
async def answer_error(request: Request, error: RaftError) -> Response:
    if isinstance(error, NotLeaderError) and error.leader is not None:
        return RedirectResponse(request.url.replace(netloc=error.leader.address), 307)
    # After a 504, the command may still be applied.
    status = 503 if error.outcome is Outcome.DEFINITE else 504
    return JSONResponse({"detail": str(error)}, status)


@app.put("/values/{key}", status_code=204)
async def put_value(key: str, value: str) -> None:
    await app.state.raft.apply(json.dumps([key, value]).encode(), timeout=5)


@app.get("/values")
async def get_values() -> dict[str, str]:
    await app.state.raft.read_index(timeout=5)  # has every write that was answered before
    return dict(store.values)


@app.get("/members")
async def get_members() -> dict[str, object]:
    raft: Raft = app.state.raft
    leader = raft.leader_with_id()
    voters = raft.get_configuration().configuration.voters
    return {"leader": leader and leader.id, "voters": sorted(voter.id for voter in voters)}


@app.post("/bootstrap", status_code=204)
async def begin_cluster() -> None:
    # A start never does this by itself: a member that has lost its disk would begin a second one.
    await app.state.raft.bootstrap_cluster(Configuration((Server(NAME, ServerAddress(ADDRESS)),)))


@app.post("/snapshot", status_code=204)
async def take_snapshot() -> None:  # Raft also takes them by itself, as the log grows
    await app.state.raft.snapshot()


@app.post("/leave", status_code=202)
async def leave_and_stop() -> str:
    if not app.state.leaves:
        app.state.leaves = True
        # Some servers run the application in a child process, which cannot stop them by itself.
        server = multiprocessing.parent_process() or multiprocessing.current_process()
        assert server.pid is not None, "it runs"
        os.kill(server.pid, signal.SIGINT)  # as Ctrl-C does
    return f"{NAME} leaves, and stops"
