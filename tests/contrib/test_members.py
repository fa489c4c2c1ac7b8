"""Which members the tests and scripts of a Django project reach, each in a process of its own."""

import os
import subprocess
import sys
import urllib.request

import pytest

from harness.processes.program import Program
from harness.servers.in_process import address_of, loopback_listener

pytestmark = pytest.mark.slow

FILES = {
    "settings.py": """
SECRET_KEY, ALLOWED_HOSTS, ROOT_URLCONF = "x", ["*"], "urls"
WSGI_APPLICATION, INSTALLED_APPS = "wsgi.application", ["boot.Boot"]
CACHES = {"default": {"BACKEND": "rafthttp.contrib.django.Cache"}}
""",
    "boot.py": """
import os
from django.apps import AppConfig
from django.core.cache import cache

class Boot(AppConfig):
    name = "boot"

    def ready(self):
        if os.environ.get("CALL_IN") == "ready":
            cache.clear()
""",
    "urls.py": """
import os, unittest
from django.core.cache import cache
from django.http import HttpResponse
from django.urls import path

if os.environ.get("CALL_IN") == "urls":
    cache.clear()

def visit(request):
    return HttpResponse(cache.add("visits", 0) or cache.incr("visits"))

def check(request):
    responses = []
    unittest.TextTestRunner().run(unittest.FunctionTestCase(lambda: responses.append(visit(None))))
    return responses[0]

urlpatterns = [path("", visit), path("check", check)]
""",
    "wsgi.py": """
from django.core.wsgi import get_wsgi_application
from rafthttp import Node

node = Node()
application = node.wsgi(get_wsgi_application())
""",
    "test_cache.py": """
import django, unittest
from django.core.cache import cache

django.setup()
if __name__ != "__main__":
    cache.clear()

class Test(unittest.TestCase):
    def test(self):
        self.assertTrue(cache.add("visits", 0))

if __name__ == "__main__":
    unittest.main()
""",
    "warm.py": """
import django
from django.core.cache import cache
from django.test import Client

django.setup()
print(Client().get("/").content.decode(), cache.incr("visits"))
""",
}
ENVIRONMENT = {**os.environ, "DJANGO_SETTINGS_MODULE": "settings", "PYTEST_ADDOPTS": ""}
WITH_DATA = {"RAFTHTTP_DATA_DIR": "data"}


@pytest.fixture
def run(tmp_path):
    def run(*arguments, **variables):
        done = Program.run(
            [sys.executable, *arguments],
            cwd=tmp_path,
            env={**ENVIRONMENT, **variables},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=120,
            check=False,
        )
        return done.returncode, done.stdout

    for name, text in FILES.items():
        (tmp_path / name).write_text(text)
    return run


@pytest.mark.wide
def test_tests_never_reach_the_server_and_a_script_with_a_test_client_does(tmp_path, run):
    with loopback_listener() as listener:
        address, port = address_of(listener), listener.fileno()
        listener.listen()
        command = [sys.executable, "-m", "gunicorn", "-b", f"fd://{port}", "wsgi"]
        server = Program(command, cwd=tmp_path, env=ENVIRONMENT | WITH_DATA, pass_fds=[port])
    try:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(f"http://{address}/", timeout=60) as response:
            assert response.read() == b"True"
        live = {"RAFTHTTP_MEMBERS": address}
        for code, output in (
            run(
                "-m",
                "pytest",
                "-s",
                "-p",
                "no:logging",
                PYTEST_DISABLE_PLUGIN_AUTOLOAD="1",
                **WITH_DATA,
            ),
            run("test_cache.py", **live),
            run("-m", "django", "test", CALL_IN="ready", **live),
        ):
            assert (code, output.count("member in memory")) == (0, 1), output
        assert run("warm.py", **WITH_DATA) == (0, "1 2\n")
        for path, visits in (("check", b"3"), ("", b"4")):
            with opener.open(f"http://{address}/{path}", timeout=60) as response:
                assert response.read() == visits
    finally:
        server.terminate()
        server.wait(60)


@pytest.mark.wide
@pytest.mark.parametrize("place", ["ready", "urls"])
def test_a_call_during_start_up_is_named_as_such(run, place):
    _, output = run("-m", "django", "check", CALL_IN=place)
    assert "cannot be used during start-up" in output.splitlines()[-1]


@pytest.mark.wide
def test_an_asgi_server_is_told_to_mount_the_node(run):
    program = (
        "import django.core.asgi; django.setup();"
        "from django.core.cache import cache; cache.get('key')"
    )
    assert "`node.mount(application)` in asgi.py" in run("-c", program)[1]


@pytest.mark.wide
def test_a_node_is_found_in_an_asgi_module_that_no_setting_names(tmp_path, run):
    (tmp_path / "wsgi.py").write_text("")
    (tmp_path / "asgi.py").write_text("import rafthttp; node = rafthttp.Node()")
    code, output = run("test_cache.py", RAFTHTTP_MEMBERS="127.0.0.1:1")
    assert code == 0, output
