"""A site whose views send a task of `celery_tasks`. CELERY_SERVER is `wsgi` or `asgi`."""

import os

from celery_tasks import work

from rafthttp import Node

node = Node()

if os.environ.get("CELERY_SERVER") == "wsgi":

    def _site(_environ, start_response):
        task_id = work.delay("web").id
        start_response("200 OK", [])
        return [task_id.encode()]

    wsgi = node.wsgi(_site)
elif os.environ.get("CELERY_SERVER") == "asgi":
    from starlette.applications import Starlette
    from starlette.responses import Response
    from starlette.routing import Route

    def _on_thread(_request):
        return Response(work.delay("web").id)

    async def _on_loop(request):
        return _on_thread(request)

    asgi = node.mount(Starlette(routes=[Route("/thread", _on_thread), Route("/loop", _on_loop)]))
