"""The imports that a forked `Program` finds done: modules, and lazy names as `MODULE:NAME`.

The product looks at which frameworks are loaded, so a set has none that its programs lack. No set
has an application, whose import must happen in each process, or suits gevent, which must come
first. Each further set costs a start in each of pytest's workers.

Do not fork a program whose test sets a variable that these modules read at their import, or that
reads `sys.flags.safe_path`, as the supervisor of `rafthttp member` does. In a fork, it is true.
"""

from typing import Final

NODE: Final = ("rafthttp:Node",)
"""For any program with a node, in any release."""

UVICORN: Final = (
    *NODE,
    "uvloop",
    "uvicorn.protocols.http.auto",
    "uvicorn.protocols.websockets.auto",
    "starlette.applications",
)
FASTAPI: Final = (*UVICORN, "fastapi", "httpx")

_CLIENT: Final = (*NODE, "rafthttp:Client")
FLASK: Final = (*_CLIENT, "flask")
DJANGO: Final = (*_CLIENT, "django.core.wsgi", "django.core.management")
CELERY: Final = (*_CLIENT, "celery.bin.celery", "celery.apps.worker", "celery.worker.consumer")

COMMAND_LINE: Final = (
    *UVICORN,
    "httpcore",
    "httpx",
    "rafthttp.cli.service.process",
    "rafthttp.cli.service.serve",
    "rafthttp.cli.commands.status",
)
"""For today's `rafthttp serve`, and the commands that talk to it."""
