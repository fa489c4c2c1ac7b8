"""The guides for Celery, Django's tasks and Channels, followed from an empty directory."""

import re

import pytest

from harness.pages import Reader, assert_shows, block, follow, inline
from harness.pages.steps import start_on_hosts

pytestmark = pytest.mark.slow

CELERY = "docs/redis/celery.md"
CHANNELS = "docs/redis/channels.md"
MEMBER = "docs/processes/run-a-member.md"
MOVE = "docs/redis/moving.md"
TASKS = "docs/redis/django-tasks.md"
TUTORIAL = "docs/start/celery.md"

# Nothing listens on this port, so a setting that the guide fails to replace causes an error.
REDIS_SETTINGS = """
REDIS = "redis://127.0.0.1:8109"
CELERY_BROKER_URL = REDIS
CELERY_RESULT_BACKEND = REDIS
CACHES = {"default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": REDIS}}
CACHES["pages"] = {**CACHES["default"], "LOCATION": REDIS + "/1"}
CHANNEL_LAYERS = {
    "default": {"BACKEND": "channels_redis.core.RedisChannelLayer", "CONFIG": {"hosts": [REDIS]}}
}
"""

USE_CACHE_AND_BROKER = """
from django.core.cache import cache, caches
from shop.celery import greet

cache.set("name", "Ada")
caches["pages"].clear()
print(cache.get("name"), greet.delay("Ada").state)
"""

USE_LAYER = """
from asgiref.sync import async_to_sync
from channels.layers import get_channel_layer

async_to_sync(get_channel_layer().send)("thumbnails", {"type": "draw"})
"""


def start_celery_project(reader, settings):
    reader.enter(inline(CELERY, "django-admin startproject"))
    reader.append("shop/settings.py", settings)
    reader.save("shop/celery.py", block(CELERY, "autodiscover_tasks"))
    reader.save("shop/__init__.py", inline(CELERY, "from shop.celery import app"))


def begin_the_tutorial(reader):
    reader.enter(inline(TUTORIAL, "pip install"))
    reader.run(block(TUTORIAL, "Data directory"))
    reader.save("tasks.py", block(TUTORIAL, "def add"))


@pytest.mark.wide
def test_the_task_of_the_celery_tutorial_outlives_a_restart_of_the_member():
    with follow(TUTORIAL) as reader:
        begin_the_tutorial(reader)
        reader.run(block(TUTORIAL, "sum: 5"))
        member, worker = reader.servers
        reader.interrupt(worker)
        reader.run(block(TUTORIAL, "queue list"))
        reader.interrupt(member)
        reader.run(block(TUTORIAL, "sum: 42"))


@pytest.mark.wide
def test_celery_runs_in_django_in_a_test_and_on_three_hosts_of_which_one_is_lost():
    reason = "test_one_of_two_beats_is_the_sender runs them"
    of_beat = ["celery -A shop beat -l info", "rafthttp status --url URL"]
    with follow(CELERY, not_run=dict.fromkeys(of_beat, reason)) as reader:
        begin_the_tutorial(reader)
        reader.enter(inline(CELERY, "pip install django"))
        start_celery_project(reader, block(CELERY, "CELERY_BROKER_URL"))
        reader.run(block(CELERY, "$ celery -A shop"))
        reader.interrupt(*reversed(reader.servers))

        reader.enter(inline(CELERY, "pip install pytest"))
        reader.save("test_tasks.py", block(CELERY, "start_worker"))
        reader.run(block(CELERY, "$ pytest"))

        reader.run(block(MEMBER, "$ rafthttp secret"))
        secret = {"secret": reader.enter("cat ~/secret")}
        exports = block(MEMBER, "export RAFTHTTP_MEMBERS")
        start = block(MEMBER, "--listen 10.0.0.1")
        first, *_ = start_on_hosts(reader, start, secret, exports=exports)
        reader.healthy(3, "secret", "10.0.0.1:8100")
        reader.interrupt(first)
        reader.replace["rafthttp://127.0.0.1:8100"] = inline(CELERY, "rafthttp://10.")
        start_celery_project(reader, block(CELERY, "CELERY_BROKER_URL"))
        reader.run(block(CELERY, "$ celery -A shop"))


@pytest.mark.wide
def test_one_of_two_beats_is_the_sender():
    application = block(TUTORIAL, "def add").replace('"tasks"', '"shop"')
    with Reader() as reader:
        begin_the_tutorial(reader)
        reader.save("shop.py", application)
        reader.append("shop.py", 'app.config_from_object("schedule")')
        reader.save("schedule.py", block(CELERY, "crontab("))
        for line in ("this beat now sends", "this beat stands by"):
            reader.enter(inline(CELERY, "celery -A shop beat"))
            reader.servers[-1].wait_for(inline(CELERY, line))
        reader.replace["URL"] = "rafthttp://127.0.0.1:8100"
        status = reader.enter(inline(CELERY, "rafthttp status"))
        assert_shows(block(CELERY, "sender").replace("web1", "…"), status)


@pytest.mark.wide
def test_a_django_task_runs_in_a_worker_and_passes_its_test():
    with follow(TASKS) as reader:
        reader.enter(inline(TASKS, "pip install"))
        reader.run(block(TASKS, "--listen 127.0.0.1"))
        reader.enter(inline(TASKS, "django-admin startproject"))
        reader.append("shop/settings.py", block(TASKS, "TASKS"))
        reader.save("shop/tasks.py", block(TASKS, "@task"))
        reader.run(block(TASKS, "rafthttp_worker"))
        shell = inline(TASKS, "python manage.py shell")
        assert "SUCCESSFUL 42" in reader.enter(shell, then=block(TASKS, "SUCCESSFUL 42"))
        member, worker = reader.servers
        assert worker.stop() == 0
        reader.interrupt(member)

        reader.save("shop/tests.py", block(TASKS, "SimpleTestCase"))
        reader.run(block(TASKS, "manage.py test"))


@pytest.mark.wide
def test_a_chat_connects_two_servers_and_passes_its_test():
    with follow(CHANNELS) as reader:
        reader.enter(inline(CHANNELS, "pip install"))
        reader.run(block(CHANNELS, "--listen 127.0.0.1"))
        reader.enter(inline(CHANNELS, "django-admin startproject"))
        reader.append("chat/settings.py", block(CHANNELS, "CHANNEL_LAYERS"))
        reader.save("chat/consumers.py", block(CHANNELS, "class Room("))
        reader.save("chat/asgi.py", block(CHANNELS, "ProtocolTypeRouter"))
        reader.save("talk.py", block(CHANNELS, "websockets.sync"))
        reader.run(block(CHANNELS, "$ daphne"))
        reader.interrupt(*reversed(reader.servers))

        reader.save("chat/tests.py", block(CHANNELS, "SimpleTestCase"))
        reader.run(block(CHANNELS, "manage.py test"))


@pytest.mark.wide
def test_an_application_for_redis_moves_by_a_module_of_settings():
    with follow(MOVE) as reader:
        reader.enter("pip install django celery channels")  # what the application already has
        start_celery_project(reader, REDIS_SETTINGS)
        reader.enter(inline(MOVE, "pip install"))
        reader.run(block(MOVE, "$ rafthttp member"))
        reader.save("raft_settings.py", block(MOVE, "import *"))
        reader.run(block(MOVE, "manage.py check"))
        output = reader.enter("python manage.py shell", then=USE_CACHE_AND_BROKER + USE_LAYER)
        assert "Ada PENDING" in output
        queues = reader.run(block(MOVE, "queue list"))
        assert re.search(r"shop\S*celery +1 ", queues)
        assert re.search(r"shop\S*thumbnails ", queues)
