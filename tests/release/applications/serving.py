"""Serves an application for `TypedCluster`: `POST /NAME` runs the action with that name.

The applications in this directory use only public names of the releases, and must run on today's
code unchanged. Each has the action `write(number)`, which may be repeated. It adds 1 to the field
`count`, and returns what it has put under that number into other fields.
"""

import dataclasses
import logging
import os
from datetime import datetime
from enum import Enum

import uvicorn
from pydantic import BaseModel
from starlette.applications import Starlette
from starlette.responses import JSONResponse
from starlette.routing import Route

from rafthttp.admin import admin_app


def describe(value):
    """Returns JSON with the classes, the order and the contents of a value."""
    name = type(value).__name__
    if value is None or type(value) in (bool, int, str):
        return value
    if isinstance(value, BaseModel) or dataclasses.is_dataclass(value):
        return {name: {field: describe(item) for field, item in vars(value).items()}}
    if isinstance(value, dict):
        return {name: [[describe(key), describe(item)] for key, item in value.items()]}
    if isinstance(value, list | tuple):
        return {name: [describe(item) for item in value]}
    if isinstance(value, datetime):
        return {name: value.isoformat()}
    return {name: value.name if isinstance(value, Enum) else str(value)}


def route(action):
    """Returns the route that calls an action with the JSON of the request."""

    async def answer(request):
        return JSONResponse(await action(**await request.json()))

    return Route(f"/{action.__name__}", answer, methods=["POST"])


def serve(node, *actions, without=()):
    """Serves until SIGTERM. The action `read` leaves out the fields in `without`."""

    async def read():
        fields = vars(await node.read())
        return {name: describe(value) for name, value in fields.items() if name not in without}

    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    routes = [route(one) for one in (read, *actions)]
    app = node.mount(Starlette(routes=routes))
    app.mount("/", admin_app(node, allow=()))
    host, port = os.environ["RAFTHTTP_ADDRESS"].split(":")
    uvicorn.run(app, host=host, port=int(port), access_log=False)
