"""A Django site in one file, with its node. It has a cached page, and ignores the cache's errors.

CALL_TIMEOUT has the seconds for one call. While the file `slow` exists, a member starts slowly.
"""

import os
import time
from pathlib import Path

from django.conf import settings
from django.core.cache import cache
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse, JsonResponse
from django.urls import path
from django.views.decorators.cache import cache_page
from prometheus_client import generate_latest

from rafthttp import Node

OPTIONS = {"IGNORE_EXCEPTIONS": True, "CALL_TIMEOUT": float(os.environ["CALL_TIMEOUT"])}
settings.configure(
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["127.0.0.1"],
    SECRET_KEY="only for tests",  # noqa: S106 - no real secret
    CACHES={"default": {"BACKEND": "rafthttp.contrib.django.Cache", "OPTIONS": OPTIONS}},
)

if Path("slow").exists():
    time.sleep(6)  # twice as long as calls wait for a cluster that has lost its leader

node = Node()
application = node.wsgi(get_wsgi_application())


@cache_page(600)
def page(_):
    return JsonResponse(os.urandom(8).hex(), safe=False)


def metrics(_):
    return HttpResponse(generate_latest(node.collector))


def read(request):
    cache.get("key")
    time.sleep(float(request.GET.get("hold", 0)))
    return JsonResponse(os.getpid(), safe=False)


urlpatterns = [path("page", page), path("read", read), path("metrics", metrics)]
