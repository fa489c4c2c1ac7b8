"""The routes of `local_caches.py` in Django, with logins and with async reads."""

from django.contrib import auth
from django.contrib.auth.backends import BaseBackend
from django.contrib.auth.models import User
from django.core.cache import cache
from django.http import HttpResponse, JsonResponse
from django.urls import path
from local_caches import perform
from prometheus_client import generate_latest
from shared import node

auth.user_logged_in.disconnect(dispatch_uid="update_last_login")  # it needs a database


class Users(BaseBackend):
    """Has a user for each number."""

    def get_user(self, user_id):
        """Return that user."""
        return User(pk=user_id)


def answer(value):
    return JsonResponse(value, safe=False)


def log_in(request, number):
    auth.login(request, User(pk=number))
    return answer(request.session.session_key)


async def read_django(_, key):
    return answer(await cache.aget(key))


async def read_node(_, key):
    return answer(await node.cache.namespace("own", local_reads=True).get(key))


urlpatterns = [
    path("calls/<name>", lambda request, name: answer(perform(name, request.body))),
    path("metrics", lambda _: HttpResponse(generate_latest(node.collector))),
    path("login/<int:number>", log_in),
    path("logout", lambda request: answer(auth.logout(request))),
    path("user", lambda request: answer(request.user.pk)),
    path("async/django/<key>", read_django),
    path("async/client/<key>", read_node),
]
