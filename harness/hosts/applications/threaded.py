"""What the views of Flask and Django do, through a client of the node."""

import json
import time

from shared import LOCK_TTL_SECONDS, LOCK_WAIT_SECONDS, NOTE_SECONDS, Ledger, node, note_holder

from rafthttp import Client

client = Client(node)


def call(name: str, body: bytes) -> object:
    """Call a command or a query with the arguments in a request's body."""
    return client.call(getattr(Ledger, name), *json.loads(body or b"[]"))


def hold(seconds: float) -> int:
    """Hold the lock, and return its fence."""
    with client.lock("one", ttl=LOCK_TTL_SECONDS, timeout=LOCK_WAIT_SECONDS) as lock:
        end = time.monotonic() + seconds
        note_holder(lock)
        while time.monotonic() < end:
            time.sleep(NOTE_SECONDS)
            note_holder(lock)
        return lock.fence
