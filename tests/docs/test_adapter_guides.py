"""The guides for Celery, Django's tasks and Channels, followed from an empty directory."""

import re
import signal

import django
import pytest

from harness.pages import ROOT, Terminal, block

pytestmark = [pytest.mark.slow, pytest.mark.process]

CELERY = "docs/how-to/building/use-celery.md"
CHANNELS = "docs/how-to/building/use-channels.md"
MOVE = "docs/how-to/building/coming-from-redis.md"
TASKS = "docs/how-to/building/use-django-tasks.md"
TUTORIAL = "docs/tutorial/celery.md"
HOSTS = ("10.0.0.1", "10.0.0.2", "10.0.0.3")

# Nothing listens on this port, so a setting that the guide fails to replace causes an error.
REDIS_SETTINGS = """
REDIS = "redis://127.0.0.1:8109"
CELERY_BROKER_URL = REDIS
CELERY_RESULT_BACKEND = REDIS
CACHES = {"default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": REDIS}}
CHANNEL_LAYERS = {
    "default": {"BACKEND": "channels_redis.core.RedisChannelLayer", "CONFIG": {"hosts": [REDIS]}}
}
"""

USE_CACHE_AND_BROKER = """
from django.core.cache import cache
from shop.celery import greet

cache.set("name", "Ada")
print(cache.get("name"), greet.delay("Ada").state)
"""

USE_LAYER = """
from asgiref.sync import async_to_sync
from channels.layers import get_channel_layer

async_to_sync(get_channel_layer().send)("thumbnails", {"type": "draw"})
"""


@pytest.fixture
def terminal(tmp_path):
    with Terminal(tmp_path) as terminal:
        for name in list(terminal.environment):
            if name.startswith(("CELERY_", "DJANGO_", "PYTEST_")):  # a reader has none of these
                del terminal.environment[name]
        yield terminal


def save(terminal, name, code, mode="w"):
    with (terminal.directory / name).open(mode) as file:
        file.write(terminal.local(code))


def find_inline_code(page, beginning):
    return re.search(f"`({re.escape(beginning)}.*?)`", (ROOT / page).read_text("utf-8"))[1]


def start_member(terminal, command):
    terminal.run(command)
    terminal.servers[-1].wait_for(terminal.local("rafthttp://127.0.0.1:8100"))
    terminal.ready("127.0.0.1:8100")


def start_project(terminal, page, settings):
    command = find_inline_code(page, "django-admin startproject")
    terminal.run(f"$ {command}")
    project = command.split()[2]
    save(terminal, f"{project}/settings.py", settings, "a")


def start_celery_project(terminal, settings):
    start_project(terminal, CELERY, settings)
    save(terminal, "shop/celery.py", block(CELERY, "autodiscover_tasks"))
    save(terminal, "shop/__init__.py", find_inline_code(CELERY, "from shop.celery import app"))


def run_in_django_shell(terminal, code):
    save(terminal, "typed.py", code)
    return terminal.run("$ python manage.py shell -c 'import typed'")


@pytest.mark.wide
def test_the_task_of_the_celery_tutorial_outlives_a_restart_of_the_member(terminal):
    command = block(TUTORIAL, "Data directory")
    assert command.startswith(block("README.md", "$ rafthttp member"))
    terminal.run(command, started=lambda: terminal.servers[0].wait_for("URL for your settings"))
    save(terminal, "tasks.py", block(TUTORIAL, "def add"))
    assert "sum: 5" in terminal.run(block(TUTORIAL, "sum: 5"))
    member, worker = terminal.servers
    worker.stop(signal.SIGINT)
    assert re.search(r"celery +1 ", terminal.run(block(TUTORIAL, "queue list")))
    member.stop(signal.SIGINT)
    output = terminal.run(
        block(TUTORIAL, "sum: 42"), started=lambda: terminal.ready("127.0.0.1:8100")
    )
    assert "sum: 42" in output
    terminal.servers[-1].stop()  # before its member


@pytest.mark.wide
def test_the_test_of_a_celery_task_needs_no_member(terminal):
    save(terminal, "tasks.py", block(TUTORIAL, "def add"))
    save(terminal, "test_tasks.py", block(CELERY, "start_worker"))
    assert "1 passed" in terminal.run(block(CELERY, "$ pytest"))


@pytest.mark.wide
def test_celery_in_django_runs_on_three_hosts_of_which_one_is_lost(terminal):
    deploy = block(CELERY, "--members")
    terminal.run("$ rafthttp secret secret.txt")
    for host in HOSTS:
        terminal.run(deploy.replace(HOSTS[0], host, 1).replace("raft-data", host))
    terminal.replace["rafthttp://127.0.0.1:8100"] = find_inline_code(CELERY, "rafthttp://10.")
    start_celery_project(terminal, block(CELERY, "CELERY_BROKER_URL"))
    terminal.healthy(3, "secret.txt", "10.0.0.1:8100")
    terminal.servers[0].stop(signal.SIGINT)
    assert "Hello, Ada" in terminal.run(block(CELERY, "$ celery -A shop"))
    terminal.servers[-1].stop()  # before its members


@pytest.mark.wide
def test_a_django_task_passes_its_test_and_runs_in_a_worker(terminal):
    start_project(terminal, TASKS, block(TASKS, "TASKS"))
    if django.VERSION < (6,):
        terminal.replace["django.tasks"] = "django_tasks"
        save(terminal, "shop/settings.py", 'INSTALLED_APPS += ["django_tasks"]', "a")
    save(terminal, "shop/tasks.py", block(TASKS, "@task"))
    save(terminal, "shop/tests.py", block(TASKS, "SimpleTestCase"))
    assert "Ran 1 test" in terminal.run(block(TASKS, "manage.py test"))

    start_member(terminal, block(TASKS, "--listen 127.0.0.1"))
    terminal.run(
        block(TASKS, "rafthttp_worker"), started=lambda: terminal.servers[-1].wait_for("Worker ")
    )
    assert "SUCCESSFUL 42" in run_in_django_shell(terminal, block(TASKS, "SUCCESSFUL 42"))
    worker = terminal.servers[-1]
    worker.stop()
    assert worker.returncode == 0


@pytest.mark.wide
def test_a_chat_passes_its_test_and_connects_two_servers(terminal):
    def wait_for_web_servers():
        for server in terminal.servers[1:]:
            server.wait_for("Listening on TCP")

    start_project(terminal, CHANNELS, block(CHANNELS, "CHANNEL_LAYERS"))
    save(terminal, "chat/consumers.py", block(CHANNELS, "class Room("))
    save(terminal, "chat/asgi.py", block(CHANNELS, "ProtocolTypeRouter"))
    save(terminal, "chat/tests.py", block(CHANNELS, "SimpleTestCase"))
    save(terminal, "talk.py", block(CHANNELS, "websockets.sync"))
    assert "Ran 1 test" in terminal.run(block(CHANNELS, "manage.py test"))

    start_member(terminal, block(CHANNELS, "--listen 127.0.0.1"))
    output = terminal.run(block(CHANNELS, "$ daphne"), started=wait_for_web_servers)
    assert "Bob reads: hello" in output


@pytest.mark.wide
def test_an_application_for_redis_moves_by_a_module_of_settings(terminal):
    start_member(terminal, block(MOVE, "$ rafthttp member"))
    start_celery_project(terminal, REDIS_SETTINGS)
    save(terminal, "raft_settings.py", block(MOVE, "import *"))
    terminal.run(block(MOVE, "manage.py check"))
    assert "Ada PENDING" in run_in_django_shell(terminal, USE_CACHE_AND_BROKER + USE_LAYER)
    queues = terminal.run("$ rafthttp queue list --url rafthttp://127.0.0.1:8100")
    assert re.search(r"shop\S*celery +1 ", queues)
    assert re.search(r"shop\S*thumbnails ", queues)


@pytest.mark.wide
def test_the_settings_of_the_readme_reach_its_member(terminal):
    start_member(terminal, block("README.md", "$ rafthttp member"))
    start_celery_project(terminal, block("README.md", "CELERY_BROKER_URL"))
    assert "Ada PENDING" in run_in_django_shell(terminal, USE_CACHE_AND_BROKER)
    assert re.search(
        r"celery +1 ", terminal.run("$ rafthttp queue list --url rafthttp://127.0.0.1:8100")
    )
