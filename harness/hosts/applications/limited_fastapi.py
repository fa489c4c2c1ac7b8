"""A FastAPI application whose event loop slowapi blocks.

LIMIT, STRATEGY and STORAGE_URI are its settings.
"""

import os

from fastapi import FastAPI, Request
from slowapi import Limiter

import rafthttp.contrib.limits  # noqa: F401 - registers the scheme
from rafthttp import Node

node = Node()
app = node.mount(FastAPI())
app.state.limiter = limiter = Limiter(
    lambda: "all",
    storage_uri=os.environ.get("STORAGE_URI", "rafthttp://"),
    strategy=os.environ.get("STRATEGY"),
)


@app.get("/limited")
@limiter.limit(os.environ["LIMIT"])
async def limited(request: Request):
    return os.getpid()


@app.get("/visits")
async def visits():
    return await node.cache.incr("visits")
