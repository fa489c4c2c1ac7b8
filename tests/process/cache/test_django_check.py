"""Django's `check` reports the cache's settings, although `INSTALLED_APPS` is empty."""

import os
import sys

import pytest

from harness.processes.program import Program
from harness.servers.ports import free_ports


def run_check(directory, cache, command=("check",), **settings):
    default = {"BACKEND": "rafthttp.contrib.django.Cache", "LOCATION": "rafthttp://", **cache}
    settings["CACHES"] = {"default": default, "pages": {**default, "KEY_PREFIX": "pages"}}
    settings["SECRET_KEY"] = "secret"
    lines = [f"{name} = {value!r}\n" for name, value in settings.items()]
    (directory / "settings.py").write_text("".join(lines))
    return Program.run(
        [sys.executable, "-m", "django", *command, "--settings", "settings"],
        cwd=directory,
        env={name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")},
        capture_output=True,
        text=True,
        timeout=120,
    )


def test_each_option_for_redis_gives_one_warning_without_its_value(tmp_path):
    options = {
        "CLIENT_CLASS": "",
        "PASSWORD": "hunter2",
        "CONNECTION_POOL_KWARGS": {"max_connections": 5, "ssl_cert_reqs": None},
        "COMPRESSOR": "django_redis.compressors.zlib.ZlibCompressor",
        "pool_class": "redis.BlockingConnectionPool",
        "db": 0,
    }
    result = run_check(tmp_path, {"OPTIONS": options}, DJANGO_REDIS_IGNORE_EXCEPTIONS=True)
    assert result.returncode == 0, result.stderr
    for name in (*options, "DJANGO_REDIS_IGNORE_EXCEPTIONS"):
        assert result.stderr.count(f"the option {name} ") == 1
    assert "hunter2" not in result.stderr


@pytest.mark.parametrize(
    ("cache", "message"),
    [
        ({"LOCATION": "redis://:hunter2@127.0.0.1:1/0"}, "still that of Redis"),
        ({"LOCATION": "127.0.0.1:port"}, "entry 1 is not HOST:PORT"),
        ({"OPTIONS": {"CONNECTION_POOL_KWARGS": {"ssl_certfile": "a.pem"}}}, "the option tls"),
        ({"OPTIONS": {"db": 1}}, "db would keep no data apart"),
    ],
)
def test_a_setting_that_cannot_work_fails_the_check(tmp_path, cache, message):
    result = run_check(tmp_path, cache)
    assert result.returncode == 1
    assert message in result.stderr.partition("ImproperlyConfigured: CACHES: ")[2]
    assert "hunter2" not in result.stderr


def run_without_keys(directory, *command):
    """Run a command in a project whose three adapters each lack their key."""
    (port,) = free_ports(1)
    url = f"rafthttp://127.0.0.1:{port}"
    layer = {"members": url, "key_file": "layer.key"}
    tasks = {"BACKEND": "rafthttp.contrib.django.Tasks", "LOCATION": f"{url}?key_file=tasks.key"}
    return run_check(
        directory,
        {"LOCATION": url, "OPTIONS": {"KEY_FILE": "cache.key"}},
        command,
        INSTALLED_APPS=["channels", "rafthttp.contrib.django"],
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
        ASGI_APPLICATION="channels.consumer.AsyncConsumer",
        CHANNEL_LAYERS={"default": {"BACKEND": "rafthttp.contrib.channels.Layer", "CONFIG": layer}},
        TASKS={"default": tasks},
    )


@pytest.mark.parametrize("command", ["migrate", "check --fail-level WARNING"])
def test_a_build_step_only_warns_of_each_missing_key(tmp_path, command):
    result = run_without_keys(tmp_path, *command.split())
    assert result.returncode == 0, result.stderr
    for setting in ("CACHES", "CHANNEL_LAYERS", "TASKS"):
        assert result.stderr.count(f"{setting}: cannot read the key file") == 1


@pytest.mark.parametrize(
    "command",
    [
        ["shell", "-c", "from django.core.cache import cache; cache.get('a')"],
        ["rafthttp_worker"],
        ["runworker", "jobs", "mails"],
    ],
)
def test_a_call_and_a_worker_fail_without_their_key(tmp_path, command):
    result = run_without_keys(tmp_path, *command)
    assert result.returncode == 1
    assert "Error: cannot read the key file" in result.stderr
