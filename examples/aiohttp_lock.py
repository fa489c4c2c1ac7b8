"""Locks that expire, with fencing tokens, in an aiohttp application.

Start two members, each in a terminal of its own, with the addresses of both at the end:

    python examples/aiohttp_lock.py n1 127.0.0.1:8001 data/lock1 127.0.0.1:8001 127.0.0.1:8002
    python examples/aiohttp_lock.py n2 127.0.0.1:8002 data/lock2 127.0.0.1:8001 127.0.0.1:8002

Take a lock on one member, and release it on the other:

    curl -X POST 'http://127.0.0.1:8002/locks/backup?owner=me&seconds=30'
    curl -X DELETE 'http://127.0.0.1:8001/locks/backup?owner=me'
"""

import sys

from aiohttp import web
from aiohttp.typedefs import Handler

from rafthttp import Node, Outcome, RaftError, StateMachine, command
from rafthttp.http.servers.aiohttp import setup


class Locks(StateMachine):
    """The state machine. It uses the time in the log entry, so all replicas decide alike."""

    held: dict[str, tuple[str, float, int]]  # name -> owner, end, token

    @command
    def acquire(self, name: str, owner: str, seconds: float) -> tuple[str, int]:
        """Return the holder and its token. Each new holder gets a higher token."""
        now = self.entry.time.timestamp()
        holder, end, token = self.held.get(name, ("", 0.0, 0))
        if now >= end:
            holder, token = owner, self.entry.index
        if holder == owner:
            self.held[name] = (owner, now + seconds, token)
        return holder, token

    @command
    def release(self, name: str, owner: str) -> bool:
        """Return whether the owner still held the lock."""
        if name not in self.held or self.held[name][0] != owner:
            return False
        _, end, _ = self.held.pop(name)
        return self.entry.time.timestamp() < end


server_id, address, data_dir, *members = sys.argv[1:]
node = Node(Locks, id=server_id, address=address, data_dir=data_dir, members=members)
routes = web.RouteTableDef()


@routes.post("/locks/{name}")
async def acquire(request: web.Request) -> web.Response:
    """Take a lock, or keep it for longer. The status is 409 if another owner has it."""
    owner, seconds = request.query["owner"], float(request.query.get("seconds", "30"))
    holder, token = await node.call(Locks.acquire, request.match_info["name"], owner, seconds)
    if holder != owner:
        return web.json_response({"granted": False, "holder": holder}, status=409)
    return web.json_response({"granted": True, "token": token})


@routes.delete("/locks/{name}")
async def release(request: web.Request) -> web.Response:
    """Release a lock."""
    released = await node.call(Locks.release, request.match_info["name"], request.query["owner"])
    return web.json_response({"released": released}, status=200 if released else 409)


@web.middleware
async def report_outcome(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Answer 503 if a command was not applied, and 504 if that is unknown."""
    try:
        return await handler(request)
    except RaftError as error:
        body = {"error": str(error), "outcome": error.outcome.value}
        return web.json_response(body, status=503 if error.outcome is Outcome.DEFINITE else 504)


if __name__ == "__main__":
    app = web.Application(middlewares=[report_outcome])
    app.add_routes(routes)
    setup(app, node)
    host, _, port = address.rpartition(":")
    web.run_app(app, host=host, port=int(port), print=None)
