"""The routes of `shared.py` in FastAPI. RAFTHTTP_WORKERS=1 lets it have several workers."""

import asyncio
import json
import time

from fastapi import FastAPI, Request
from shared import (
    LOCK_TTL_SECONDS,
    LOCK_WAIT_SECONDS,
    NOTE_SECONDS,
    Ledger,
    describe_process,
    hold_the_gil,
    node,
    note_holder,
)

app = node.mount(FastAPI())


@app.post("/call/{name}")
async def call(name: str, request: Request):
    return await node.call(getattr(Ledger, name), *json.loads(await request.body() or b"[]"))


@app.get("/count")
async def count():
    return len((await node.read()).writes)


@app.get("/process")
async def process():
    return describe_process()


@app.post("/block/{seconds}")
async def block(seconds: float):
    return hold_the_gil(seconds)


@app.post("/hold/{seconds}")
async def hold(seconds: float):
    async with node.lock("one", ttl=LOCK_TTL_SECONDS, timeout=LOCK_WAIT_SECONDS) as lock:
        end = time.monotonic() + seconds
        note_holder(lock)
        while time.monotonic() < end:
            await asyncio.sleep(NOTE_SECONDS)
            note_holder(lock)
        return lock.fence
