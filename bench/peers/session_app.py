"""A Django site whose views time calls of the cache inside the worker. `session_site` serves it.

The alias `members` reads locally unless `LOCAL_READS` in the environment is 0. The alias `redis`
uses `REDIS_PORT`.
"""

from __future__ import annotations

import io
import os
import time
from collections.abc import Callable
from typing import Any, Final

from django.conf import settings
from django.core.cache import caches
from django.core.wsgi import get_wsgi_application
from django.http import HttpRequest, HttpResponse, JsonResponse
from django.urls import path
from django.views.decorators.csrf import csrf_exempt
from shared import hold_the_gil, node

_SESSION: Final = {
    "_auth_user_id": "1042",
    "_auth_user_backend": "django.contrib.auth.backends.ModelBackend",
    "_auth_user_hash": "0123456789abcdef" * 4,
}
_CALLS_PER_WRITE: Final = 20
_WARM_UP_WRITES: Final = 5
_SESSIONS: Final = 101
"""A prime, so that the mixed load reads each session that it has written."""
_IDS: Final = [f"{number:032x}" for number in range(_SESSIONS)]
_KEYS: Final = [f"django.contrib.sessions.cache{one}" for one in _IDS]

settings.configure(
    ALLOWED_HOSTS=["127.0.0.1"],
    CACHES={
        "default": {"BACKEND": "django.core.cache.backends.dummy.DummyCache"},
        "members": {
            "BACKEND": "rafthttp.contrib.django.Cache",
            "OPTIONS": {"LOCAL_READS": False} if os.environ["LOCAL_READS"] == "0" else {},
        },
        "redis": {
            "BACKEND": "django.core.cache.backends.redis.RedisCache",
            "LOCATION": f"redis://127.0.0.1:{os.environ['REDIS_PORT']}",
        },
    },
    # Those of `startproject`, without the two that need a database or templates.
    MIDDLEWARE=[
        "django.middleware.security.SecurityMiddleware",
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.middleware.common.CommonMiddleware",
        "django.middleware.csrf.CsrfViewMiddleware",
        "django.middleware.clickjacking.XFrameOptionsMiddleware",
    ],
    ROOT_URLCONF=__name__,
    SECRET_KEY="bench",
    SESSION_ENGINE="django.contrib.sessions.backends.cache",
)
_django = get_wsgi_application()
application = node.wsgi(_django)


def _call_of(kind: str, alias: str) -> Callable[[int], None]:
    """Return a call, which takes its own number. A read fails unless it finds the session."""
    cache = caches[alias]
    settings.SESSION_CACHE_ALIAS = alias
    site = _django if alias == "redis" else application

    def read(number: int) -> None:
        assert cache.get(_KEYS[number % _SESSIONS]) == _SESSION

    def write(number: int) -> None:
        cache.set(_KEYS[number % _SESSIONS], _SESSION, 3600)

    def mixed(number: int) -> None:
        (read if number % _CALLS_PER_WRITE else write)(number)

    def request(number: int) -> None:
        environ = {
            "HTTP_COOKIE": f"sessionid={_IDS[number % _SESSIONS]}",
            "HTTP_HOST": "127.0.0.1",
            "PATH_INFO": "/user",
            "REQUEST_METHOD": "GET",
            "wsgi.input": io.BytesIO(),
            "wsgi.url_scheme": "http",
        }
        response = site(environ, lambda *_: None)
        assert b"".join(response).decode() == _SESSION["_auth_user_id"]
        response.close()

    return {"get": read, "set": write, "mixed": mixed, "request": request}[kind]


def user(request: Any) -> HttpResponse:
    """Return the user of the session."""
    return HttpResponse(request.session["_auth_user_id"])


def fill(_: HttpRequest, alias: str) -> JsonResponse:
    """Store all sessions."""
    return JsonResponse(caches[alias].set_many(dict.fromkeys(_KEYS, _SESSION), 3600), safe=False)


def once(_: HttpRequest, kind: str) -> JsonResponse:
    """Make one call, and return its seconds."""
    call = _call_of(kind, "members")
    began = time.perf_counter()
    call(0)
    return JsonResponse(time.perf_counter() - began, safe=False)


def mean(request: HttpRequest, kind: str, alias: str) -> JsonResponse:
    """Warm up, for reads with each session, and return the mean seconds of further calls."""
    call, pause = _call_of(kind, alias), float(request.GET["pause"])
    for number in range(_WARM_UP_WRITES if kind == "set" else _SESSIONS):
        call(number)
    count, total = 0, 0.0
    end = time.perf_counter() + float(request.GET["seconds"])
    while not count or count % _CALLS_PER_WRITE or time.perf_counter() < end:
        if pause:
            time.sleep(pause)
        began = time.perf_counter()
        call(_SESSIONS + count)
        total += time.perf_counter() - began
        count += 1
    return JsonResponse(total / count, safe=False)


def metrics(_: HttpRequest) -> JsonResponse:
    """Return the member's metrics that have no labels."""
    samples = (one for family in node.collector.collect() for one in family.samples)
    return JsonResponse({one.name: one.value for one in samples if not one.labels})


@csrf_exempt
def block(_: HttpRequest, seconds: str) -> JsonResponse:
    """Keep this worker busy and return its pid, for `Host.wait_for_workers`."""
    return JsonResponse(hold_the_gil(float(seconds)), safe=False)


urlpatterns = [
    path("user", user),
    path("fill/<alias>", fill),
    path("once/<kind>", once),
    path("mean/<kind>/<alias>", mean),
    path("metrics", metrics),
    path("block/<seconds>", block),
]
