"""A Django project in one file, with cache sessions and a limit of 1,000 requests.

Its node is only in `limited_wsgi.py`. STRATEGY names one of `limits`.
"""

import os

from django.http import JsonResponse
from django.urls import path
from limits import parse, storage, strategies

import rafthttp.contrib.limits  # noqa: F401 - registers the scheme

ROOT_URLCONF = __name__
WSGI_APPLICATION = "limited_wsgi.application"
ALLOWED_HOSTS = ["127.0.0.1"]
SECRET_KEY = "only for tests"
CACHES = {"default": {"BACKEND": "rafthttp.contrib.django.Cache"}}
SESSION_ENGINE = "django.contrib.sessions.backends.cache"
MIDDLEWARE = ["django.contrib.sessions.middleware.SessionMiddleware"]

strategy = strategies.STRATEGIES[os.environ.get("STRATEGY", "moving-window")]
limiter = strategy(storage.storage_from_string("rafthttp://"))


def limited(_):
    is_admitted = limiter.hit(parse("1000/year"), "all")
    return JsonResponse(os.getpid(), safe=False, status=200 if is_admitted else 429)


def log_in(request, user):
    request.session.cycle_key()
    request.session["user"] = user
    return JsonResponse(request.session.session_key, safe=False)


urlpatterns = [
    path("limited", limited),
    path("login/<user>", log_in),
    path("user", lambda request: JsonResponse(request.session.get("user"), safe=False)),
]
