"""Django's `check` reports the cache's settings, although `INSTALLED_APPS` is empty."""

import os
import subprocess
import sys

import pytest


def run_check(directory, cache, **settings):
    default = {"BACKEND": "rafthttp.contrib.django.Cache", "LOCATION": "rafthttp://", **cache}
    settings["CACHES"] = {"default": default, "pages": {**default, "KEY_PREFIX": "pages"}}
    settings["SECRET_KEY"] = "secret"
    lines = [f"{name} = {value!r}\n" for name, value in settings.items()]
    (directory / "settings.py").write_text("".join(lines))
    return subprocess.run(
        [sys.executable, "-m", "django", "check", "--settings", "settings"],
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
        "db": 1,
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
        ({"LOCATION": "127.0.0.1:port"}, "127.0.0.1:port"),
        ({"OPTIONS": {"KEY_FILE": "missing.key"}}, "missing.key"),
        ({"OPTIONS": {"CONNECTION_POOL_KWARGS": {"ssl_certfile": "a.pem"}}}, "the option tls"),
    ],
)
def test_a_setting_that_cannot_work_fails_the_check(tmp_path, cache, message):
    result = run_check(tmp_path, cache)
    assert result.returncode == 1
    assert message in result.stderr.partition("ImproperlyConfigured: CACHES: ")[2]
    assert "hunter2" not in result.stderr


@pytest.mark.parametrize("name", ["CHANNEL_LAYERS", "TASKS"])
def test_an_unreadable_key_of_another_adapter_fails_the_check(tmp_path, name):
    options = {"key_file": "missing.key"}
    entries = {
        "CHANNEL_LAYERS": {"BACKEND": "rafthttp.contrib.channels.Layer", "CONFIG": options},
        "TASKS": {"BACKEND": "rafthttp.contrib.django.Tasks", "OPTIONS": options},
    }
    apps = ["django_tasks", "rafthttp.contrib.django"]
    result = run_check(tmp_path, {}, INSTALLED_APPS=apps, **{name: {"default": entries[name]}})
    assert result.returncode == 1
    assert "missing.key" in result.stderr.partition(f"{name}: cannot read")[2]
