"""The FastAPI application of `harness.hosts`, with a route that times calls inside the process."""

import time

from fastapi_app import app
from shared import Ledger, node

CALLS = {"write": lambda: node.call(Ledger.fill, 0, 1), "read": node.read}


@app.get("/time/{name}/{count}")
async def time_calls(name: str, count: int) -> list[float]:
    call, seconds = CALLS[name], []
    for _ in range(count):
        began = time.perf_counter()
        await call()
        seconds.append(time.perf_counter() - began)
    return seconds
