"""The Flask application of `harness.hosts`, with a route that times calls inside the process."""

import time

from flask_app import app
from shared import Ledger
from threaded import client

CALLS = {"write": lambda: client.call(Ledger.fill, 0, 1), "read": lambda: client.call(Ledger.count)}


@app.get("/time/<name>/<int:count>")
def time_calls(name: str, count: int) -> list[float]:
    call, seconds = CALLS[name], []
    for _ in range(count):
        began = time.perf_counter()
        call()
        seconds.append(time.perf_counter() - began)
    return seconds
