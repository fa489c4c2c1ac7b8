"""The main application: a typed state, and every feature of a node."""

import asyncio
import math
from contextlib import AsyncExitStack, asynccontextmanager
from importlib import import_module

from harness.archives.applications.common import (
    DATA,
    PARTS,
    PORTS,
    InProcess,
    describe,
    eventually,
    make_member,
    restore_if_lost,
    serving,
)
from harness.archives.applications.queues import read_queues, revive, wait_for_queue
from harness.archives.applications.shop_state import (
    Letter,
    Note,
    Shop,
    make_order,
    make_parcel,
    make_settings,
)
from harness.waiting import TIMEOUT_SECONDS
from rafthttp import Node, TimedOutError

ORDERS = {"first": range(20), "second": range(20, 25)}
"""The first are enough objects of one class for any format to write them together."""

VALUES = {"text": "größe", "bytes": b"\x00\xff", "integer": -(2**40), "empty": ""}
HOUR = 3600

adapters = import_module("harness.archives.applications.adapters") if "django" in PARTS else None


@asynccontextmanager
async def open_data(actions):
    await restore_if_lost()
    async with AsyncExitStack() as stack:
        yield await Opened.start(stack, actions)


class Opened(InProcess):
    def __init__(self, stack, nodes, actions):
        super().__init__(nodes[0])
        self.stack = stack
        self.nodes = nodes
        self.running = []
        self.is_writing = any(action.startswith("write") for action in actions)
        self.may_import = {half: asyncio.Event() for half in ORDERS}
        self.declare_jobs(is_ticking=self.is_writing or "finish" in actions)
        if "tasks" in PARTS:
            self.declare_tasks(is_courier="finish" in actions)

    @classmethod
    async def start(cls, stack, actions):
        if "three" in PARTS:
            nodes = [make_member(Shop, number) for number in range(3)]
        else:
            nodes = [Node(Shop, data_dir=DATA, timeout=TIMEOUT_SECONDS)]
        opened = cls(stack, nodes, actions)
        for _ in range(2 if "start_third" in actions else len(nodes)):
            await opened.start_next()
        await opened.node.read()
        return opened

    async def start_next(self):
        number = len(self.running)
        member = serving(self.nodes[number], PORTS[number])
        self.running.append(await self.stack.enter_async_context(member))

    start_third = start_next

    def declare_jobs(self, is_ticking):
        node = self.node

        async def run_import(half, lock):
            if self.is_writing:
                await self.may_import[half].wait()
            await node.call(Shop.record_import, lock.name)

        @node.job(once=True, ttl=1)
        async def import_first(lock):
            await run_import("first", lock)

        @node.job(once=True, ttl=1)
        async def import_second(lock):
            await run_import("second", lock)

        if is_ticking:

            @node.job(every=1, ttl=1)
            async def tick(lock, due):
                await node.call_once(f"tick/{due}", Shop.tick, due)

    def declare_tasks(self, is_courier):
        node = self.node

        if is_courier:

            @node.task(concurrency=1)
            async def deliver(letter: Letter):
                await node.call(Shop.record_letter, letter)

        @node.task(attempts=1, concurrency=1)
        async def forward(letter: Letter):
            if not is_courier:
                raise LookupError("no courier")
            await node.call(Shop.record_letter, letter)

    # -- writing

    async def write_first(self):
        await self.write("first")

    async def write_second(self):
        await self.write("second")

    async def write(self, half):
        for number in ORDERS[half]:
            await self.place(number)
            await self.node.call(Shop.remark, number, Note(text=f"order/{number}"))
        await self.write_locks(half)
        await self.write_jobs(half)
        await self.write_cache(half)
        await self.write_tasks(half)
        if adapters:
            await asyncio.to_thread(adapters.write, half)

    async def place(self, number):
        node = self.running[number % len(self.running)]
        more = {"parcel": make_parcel(number), "more": make_settings(number)}
        return await node.call_once(
            f"order/{number}", Shop.place, number, make_order(number), **more
        )

    async def write_locks(self, half):
        held = await self.stack.enter_async_context(self.node.lock(f"held/{half}", ttl=HOUR))
        await self.node.call(Shop.record_fence, held.name, held.fence)
        async with self.node.lock(f"released/{half}", ttl=HOUR) as released:
            await self.node.call(Shop.record_fence, released.name, released.fence)

    async def write_jobs(self, half):
        async def find_import():
            return [name for name in (await self.node.read()).imports if name.endswith(half)]

        self.may_import[half].set()
        (name,) = await eventually(find_import, "the job has run")
        async with self.node.lock(name, ttl=1):  # the job has ended when its lock is free
            await self.wait_for_tick()

    async def wait_for_tick(self):
        count = len((await self.node.read()).ticks)

        async def has_ticked():
            return len((await self.node.read()).ticks) > count

        await eventually(has_ticked, "the scheduled job has run")

    async def write_cache(self, half):
        cache = self.node.cache
        await cache.set_many({f"{half}/{key}": value for key, value in VALUES.items()})
        await cache.incr("visits", 7)
        await cache.incr(f"{half}/hits", ttl=5 * HOUR)
        await cache.set(f"{half}/expired", 1, ttl=0.001)
        await cache.set(f"{half}/deleted", 1)
        await cache.delete(f"{half}/deleted")
        await self.pages().add(f"{half}/text", half, ttl=1000 * HOUR)
        for number in ORDERS[half]:
            await self.small().set(str(number), b"x" * 300 * (1 + number % 7))

    def pages(self):
        options = {"local_reads": True} if "tasks" in PARTS else {}
        return self.node.cache.namespace("pages", **options)

    def small(self):
        return self.node.cache.namespace("small", size_max=16 << 10)

    async def write_tasks(self, half):
        node = self.node
        for number in ORDERS[half][:3]:
            await node.call(Shop.post, number)
        await node.enqueue("deliver", Letter(f"keyed {half}"), key=half)
        await node.enqueue("deliver", Letter(f"urgent {half}"), priority=5)
        await node.enqueue("deliver", Letter(f"delayed {half}"), delay=24 * HOUR)
        await node.enqueue("forward", Letter(f"dead {half}"))
        await wait_for_queue(node.process.ask, "task/forward", dead=list(ORDERS).index(half) + 1)

    # -- reading

    async def read(self):
        numbers = [number for half in ORDERS.values() for number in half]
        found = {"repeated calls": [describe(await self.place(number)) for number in numbers]}
        first, *others = [await read_state(node) for node in self.running]
        assert all(other == first for other in others), "the copies differ"
        found["state"] = first
        found["locks"] = {name: await self.read_lock(name) for name in self.node.state.fences}
        if "cache" in PARTS:
            found["cache"] = await self.read_cache()
        if "tasks" in PARTS:
            await self.node.enqueue("deliver", Letter("the key is taken"), key="first")
            found["queues"] = await read_queues(self.node.process.ask)
        if adapters:
            found |= await asyncio.to_thread(adapters.read)
        return found

    async def read_lock(self, name):
        try:
            async with self.node.lock(name, ttl=HOUR, timeout=0) as lock:
                has_risen = lock.fence > max(self.node.state.fences.values())
                return "free, with a higher fence" if has_risen else "free"
        except TimedOutError:
            return "held"

    async def read_cache(self):
        names = [*VALUES, "hits", "expired", "deleted"]
        keys = ["visits", *(f"{half}/{name}" for half in ORDERS for name in names)]
        return {
            "default": await read_keys(self.node.cache, keys),
            "pages": await read_keys(self.pages(), keys),
            "small": await read_keys(self.small(), list(map(str, range(25)))),
        }

    async def add(self):
        count = await self.running[-1].call(Shop.add)
        assert await self.node.cache.incr("additions") == count
        return count

    async def snapshot(self):
        for node in self.running[:2]:  # the third has only its log
            await node.read()
            await node.raft.snapshot()

    async def finish(self):
        found = {}
        if "tasks" in PARTS:
            ask = self.node.process.ask
            await wait_for_queue(ask, "task/deliver", waiting=0, held=0)
            letters = (await self.node.read()).delivered
            found["delivered"] = describe(letters)
            count = len(letters)
            await revive(ask, "task/forward")
            await wait_for_queue(ask, "task/forward", waiting=0, held=0, dead=0)
            found["revived"] = sorted(map(repr, (await self.node.read()).delivered[count:]))
        if adapters:
            found |= await asyncio.to_thread(adapters.finish)
        await self.wait_for_tick()
        state = await self.node.read()
        assert state.ticks == sorted(set(state.ticks)), "a run was repeated"
        return found | {"imports": state.imports}


async def read_state(node):
    """Return the fields. Of those that grow later, it has what was there at the recording."""
    fields = dict(vars(await node.read()))
    del fields["additions"]
    fields["ticks"] = fields["ticks"][: len(ORDERS)]
    return {name: describe(value) for name, value in fields.items()}


async def read_keys(cache, keys):
    """Return the value of each key that exists, and the hours that it has left."""
    found = {}
    for key, value in (await cache.get_many(keys)).items():
        ttl = await cache.ttl(key)
        found[key] = [describe(value), None if ttl == math.inf else round(ttl / HOUR)]
    return found
