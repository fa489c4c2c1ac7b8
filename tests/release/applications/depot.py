"""A member with locks and jobs or, with the argument `client`, a client with the same actions.

Both note what they do in the file `journal`, with times of the clock that all processes share.
"""

import asyncio
import json
import os
import re
import sys
import time
from contextlib import suppress

import uvicorn
from serving import route, serve
from starlette.applications import Starlette

from rafthttp import AsyncClient, Config, Node, RaftError, StateMachine, TimedOutError, command

LONG = 60
"""The ttl of locks that must never be lost."""

SHORT = 4
"""The ttl of locks that a killed process leaves behind. A busy machine may lose them, too."""

WHO = os.environ["RAFTHTTP_ADDRESS"]
journal = os.open("journal", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
tasks = {}


class Depot(StateMachine):
    count: int
    crates: dict[int, int]

    @command
    def store(self, number: int) -> int:
        self.count += 1
        return self.crates.setdefault(number, self.count)


def note(what, at=None, **more):
    line = {"what": what, "at": at or time.monotonic(), "who": WHO, "pid": os.getpid(), **more}
    os.write(journal, json.dumps(line).encode() + b"\n")


def note_held(lock, **more):
    """The time is read first, so the lock was held then, however long the process is paused."""
    at = time.monotonic()
    if not lock.lost:
        note(lock.name, at, fence=lock.fence, **more)


async def keep(lock):
    while True:
        note_held(lock)
        await asyncio.sleep(0.1)


def begin(name, work):
    tasks.setdefault(name, []).append(asyncio.create_task(work))


async def contend():
    """Takes the lock `counter` again and again."""

    async def take_turns():
        while True:
            with suppress(RaftError):
                async with taker.lock("counter", ttl=SHORT) as lock:
                    note_held(lock)
                    await asyncio.sleep(0.03)
                    note_held(lock)
            await asyncio.sleep(0.1)

    begin("counter", take_turns())


async def hold(names, is_doomed=False):
    """Returns once it holds these locks, which it keeps until `release`."""

    async def take(name, held):
        async with taker.lock(name, ttl=SHORT if is_doomed else LONG) as lock:
            held.set()
            await (asyncio.Future() if is_doomed else keep(lock))

    events = {name: asyncio.Event() for name in names}
    for name, held in events.items():
        begin(name, take(name, held))
    for held in events.values():
        await held.wait()


async def release(name):
    """Returns what has ended the block before, or None if it still ran."""
    holder = tasks[name].pop(0)
    if holder.done():
        return repr(holder.exception())
    holder.cancel()
    await asyncio.wait([holder])
    return None


async def wait(names, label=None):
    """Adds a waiter for each name, which notes its turn or its error."""

    async def take(name):
        try:
            async with taker.lock(name, ttl=LONG) as lock:
                note_held(lock, label=label)
        except Exception as error:  # noqa: BLE001 - the test shows it
            note("error", error=repr(error))

    for name in names:
        begin(name, take(name))


async def waiters(name):
    """Returns how many wait for a lock that is held, which a member's refusal says."""
    try:
        async with taker.lock(name, ttl=LONG, timeout=0):
            return None
    except TimedOutError as error:
        found = re.search(r"(\d+) other", str(error))
        return int(found[1]) if found else 0


async def write(number):
    return {"crates": await taker.call_once(f"crate/{number}", Depot.store, number)}


ACTIONS = (contend, hold, release, wait, waiters, write)

if sys.argv[1:] == ["client"]:
    taker = AsyncClient(timeout=LONG)
    host, port = WHO.split(":")
    app = Starlette(routes=[route(one) for one in ACTIONS])
    uvicorn.run(app, host=host, port=int(port), access_log=False)
else:
    # Without trailing entries, a member that starts needs its snapshot.
    taker = Node(Depot, config=Config(trailing_logs=0), timeout=LONG)

    @taker.job(ttl=SHORT)
    async def guard(lock):
        await keep(lock)

    @taker.job(every=1, ttl=SHORT)
    async def patrol(lock, due):
        note_held(lock, due=due.timestamp())

    @taker.job(once=True, ttl=LONG)
    async def move_in(lock):
        note("moved in", lock=lock.name)

    serve(taker, *ACTIONS)
