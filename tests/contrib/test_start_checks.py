"""Without its key, an adapter starts with one warning, and fails at its first call."""

import flask
import flask_caching
import pytest

from harness.servers.ports import free_ports
from rafthttp import ConfigError
from rafthttp.contrib import cachelib, limits, start_checks


def open_flask_cache(url, **options):
    app = flask.Flask("shop")
    app.secret_key = "secret"
    app.config["CACHE_TYPE"] = "rafthttp.contrib.flask_caching.Cache"
    return flask_caching.Cache(app, config={"CACHE_REDIS_URL": url, "CACHE_OPTIONS": options})


def open_cachelib(url, **options):
    return cachelib.Cache(members=url, secret_key="secret", **options)


@pytest.mark.parametrize("open_adapter", [open_flask_cache, open_cachelib, limits.Storage])
@pytest.mark.parametrize(
    ("named_by", "fault"),
    [
        ("option", "missing"),
        ("option", "empty"),
        ("url", "directory"),
        ("RAFTHTTP_CLIENT_KEY_FILE", "missing"),
        ("RAFTHTTP_SECRET_FILE", "missing"),
    ],
)
def test_only_a_call_needs_the_key(open_adapter, named_by, fault, tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(start_checks, "is_test_process", lambda: False)
    start_checks._warn_once.cache_clear()  # each missing file gives the same warning
    (tmp_path / "empty").touch()
    (tmp_path / "directory").mkdir()
    key_file = str(tmp_path / fault)
    (port,) = free_ports(1)
    url = f"rafthttp://127.0.0.1:{port}"
    options = {}
    if named_by == "option":
        options["key_file"] = key_file
    elif named_by == "url":
        url += f"?key_file={key_file}"
    else:
        monkeypatch.setenv(named_by, key_file)
    open_adapter(url, **options)
    adapter = open_adapter(url, **options)
    assert caplog.text.count("raft-http has no key") == 1
    assert (key_file in caplog.text) == (fault != "missing")
    with pytest.raises(ConfigError, match="No such file" if fault == "missing" else fault):
        adapter.get("a")
