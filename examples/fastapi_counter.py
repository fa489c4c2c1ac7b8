"""A replicated counter in a FastAPI application, which shares its port with the other members.

Start two members, each in a terminal of its own, with the addresses of both at the end:

    python examples/fastapi_counter.py n1 127.0.0.1:8001 data/count1 127.0.0.1:8001 127.0.0.1:8002
    python examples/fastapi_counter.py n2 127.0.0.1:8002 data/count2 127.0.0.1:8001 127.0.0.1:8002

Add to the counter on one member, and read it on the other:

    curl -X POST http://127.0.0.1:8002/add/5
    curl http://127.0.0.1:8001/value
"""

import sys

import uvicorn
from fastapi import FastAPI

from rafthttp import Node, StateMachine, command
from rafthttp.http import raft_protocol


class Counter(StateMachine):
    value: int = 0

    @command  # every replica applies the same commands in the same order
    def add(self, n: int) -> int:
        self.value += n
        return self.value


name, address, data_dir, *members = sys.argv[1:]
node = Node(Counter, id=name, address=address, data_dir=data_dir, members=members)
app = node.mount(FastAPI())  # the members' endpoint at /raft, beside your routes


@app.post("/add/{n}")
async def add(n: int) -> int:
    return await node.call(Counter.add, n)  # any replica can be asked


@app.get("/value")
async def value() -> int:
    return (await node.read()).value  # includes every acknowledged addition


if __name__ == "__main__":
    host, _, port = address.rpartition(":")
    uvicorn.run(app, host=host, port=int(port), http=raft_protocol())
