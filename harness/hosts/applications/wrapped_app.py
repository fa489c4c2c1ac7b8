"""The FastAPI application behind middleware that hides the web server's `receive` and its task."""

from fastapi_app import app as inner
from starlette.middleware.base import BaseHTTPMiddleware


async def dispatch(request, call_next):
    return await call_next(request)


inner.add_middleware(BaseHTTPMiddleware, dispatch=dispatch)
outer = BaseHTTPMiddleware(inner, dispatch)


async def app(scope, receive, send):
    async def traced_receive():
        return await receive()

    async def traced_send(message):
        await send(message)

    await outer({**scope, "traced": True}, traced_receive, traced_send)
