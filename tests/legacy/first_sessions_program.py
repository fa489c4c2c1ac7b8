"""A program of the first release with sessions: it adds to a list, and prints the whole list."""

import asyncio
import json
import sys

import rafthttp
from rafthttp import FSM, Node, SessionFSM, SessionRequest

IS_FIRST = not hasattr(rafthttp, "StateMachine")


class Notes(FSM):
    def __init__(self):
        self.notes = []

    def apply(self, log):
        self.notes.append(log.data.decode())
        return len(self.notes)

    def snapshot(self):
        return Snapshot(json.dumps(self.notes).encode())

    def restore(self, source):
        self.notes = json.loads(source.read())


class Snapshot:
    def __init__(self, data):
        self.data = data

    def persist(self, sink):
        sink.write(self.data)

    def release(self):
        pass


async def main(data_dir, *steps):
    fsm = Notes()
    if IS_FIRST:
        node = Node("n1", "127.0.0.1:1", fsm=fsm, data_dir=data_dir, bootstrap=True, sessions=True)
    else:
        node = Node(SessionFSM(fsm), id="n1", data_dir=data_dir)
    async with node:
        if "write" in steps:
            await node.apply(b"plain")
            session = (await node.open_session()).key
            # Request 2 overtakes request 1, and both are repeated.
            for sequence in (2, 1, 2, 1):
                request = SessionRequest(session, sequence, 0 if "lowest=0" in steps else 1)
                await node.apply(b"%d" % sequence, request_id=request)
        if "snapshot" in steps:
            await node.raft.snapshot()
        await node.linearizable()
        print(*fsm.notes)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
