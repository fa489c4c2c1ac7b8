"""A member whose state machine is an `FSM`, so its cluster has no rules of the library."""

import json
import logging
import os

import uvicorn
from serving import route
from starlette.applications import Starlette

from rafthttp import FSM, BytesSnapshot, Config, Node, SessionFSM
from rafthttp.admin import admin_app


class Ledger(FSM):
    def __init__(self):
        self.numbers = []

    def apply(self, log):
        self.numbers.append(int(log.data))
        return len(self.numbers)

    def snapshot(self):
        return BytesSnapshot(json.dumps(self.numbers).encode())

    def restore(self, source):
        self.numbers = json.load(source)


ledger = Ledger()
# Without trailing entries, a member that misses a snapshot gets it from the leader.
node = Node(SessionFSM(ledger), config=Config(trailing_logs=0))


async def write(number):
    return await node.apply(b"%d" % number, request_id=f"write/{number}")


async def read():
    await node.linearizable()
    return list(ledger.numbers)


logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
app = node.mount(Starlette(routes=[route(write), route(read)]))
app.mount("/", admin_app(node, allow=()))
host, port = os.environ["RAFTHTTP_ADDRESS"].split(":")
uvicorn.run(app, host=host, port=int(port), access_log=False)
