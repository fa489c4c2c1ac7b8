"""The routes of `shared.py` in Django."""

import threaded
from django.http import JsonResponse
from django.urls import path
from shared import describe_process, hold_the_gil


def answer(value):
    return JsonResponse(value, safe=False)


urlpatterns = [
    path("call/<name>", lambda request, name: answer(threaded.call(name, request.body))),
    path("count", lambda _: answer(threaded.call("count", b""))),
    path("process", lambda _: answer(describe_process())),
    path("block/<seconds>", lambda _, seconds: answer(hold_the_gil(float(seconds)))),
    path("hold/<seconds>", lambda _, seconds: answer(threaded.hold(float(seconds)))),
]
