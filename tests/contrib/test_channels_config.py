"""A layer reads the `CONFIG` of channels_redis. No test here connects to a member."""

import sys

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from harness.pages import rows
from harness.processes.program import Program
from harness.waiting import TIMEOUT_SECONDS
from rafthttp.contrib.channels import Layer
from rafthttp.contrib.channels.config import DEFAULTS
from rafthttp.contrib.channels.encoding import MessageCodec
from rafthttp.contrib.channels.hosts import parse_hosts
from rafthttp.http.cluster_url import parse_location
from rafthttp.raft.support.log_limit import LogLimit

URL = "rafthttp://127.0.0.1:1"


@pytest.mark.parametrize(
    ("hosts", "members", "app"),
    [
        (URL, ["127.0.0.1:1"], ""),
        ([f"{URL}/shop"], ["127.0.0.1:1"], "shop"),
        ([("127.0.0.1", 1), ["::1", "2"]], ["127.0.0.1:1", "[::1]:2"], ""),
        ([{"address": ("127.0.0.1", 1)}], ["127.0.0.1:1"], ""),
        ([{"host": "127.0.0.1", "port": 1, "db": 2}], ["127.0.0.1:1"], "2"),
        ([{"address": f"{URL}?timeout=1", "db": 2}], ["127.0.0.1:1"], "2"),
        ({"address": f"{URL}/shop", "db": 2}, ["127.0.0.1:1"], "shop"),
    ],
)
def test_every_form_of_hosts_names_members_and_application(hosts, members, app):
    location = parse_location(parse_hosts(hosts).urls)
    assert (location.members, location.app) == (members, app)


def test_options_in_the_url_count_unless_config_has_them():
    layer = Layer(HOSTS=[f"{URL}?capacity=5&expiry=7&prefix=url"], PREFIX="config")
    assert (layer.capacity, layer.expiry, layer.prefix) == (5, 7, "config")


def test_an_option_without_meaning_is_named_once_without_its_value(monkeypatch, caplog):
    monkeypatch.setattr("rafthttp.contrib.options._log_limit", LogLimit(float("inf")))
    for _ in range(2):
        Layer(hosts=[{"address": URL, "password": "sesame"}], random_prefix_length=8, capacity=1e4)
    assert caplog.text.count("is ignored") == 2
    assert "random_prefix_length" in caplog.text
    assert "password" in caplog.text
    assert "sesame" not in caplog.text


@settings(max_examples=20)
@given(
    st.sampled_from(["msgpack", "json"]),
    st.binary(min_size=1),
    st.dictionaries(st.sampled_from("abc"), st.integers(-(2**63), 2**63) | st.none()),
)
def test_a_message_is_hidden_and_readable_after_a_new_key_is_added(serializer_format, key, fields):
    message = {"type": "a private text", **fields}
    body = MessageCodec(serializer_format, [key]).encode_message(message)
    assert b"a private text" not in body
    assert MessageCodec(serializer_format, ["new", key]).decode_message(body) == message


def test_the_page_has_exactly_the_keys_of_the_layer():
    assert set(rows("docs/redis/channels.md", "Options")) == {"hosts", "members", *DEFAULTS}


@pytest.mark.wide
def test_the_check_of_django_names_only_the_wrong_layer(tmp_path):
    backend = "rafthttp.contrib.channels.Layer"
    layers = {
        "default": {"BACKEND": backend, "CONFIG": {"hosts": [URL]}},
        "wrong": {"BACKEND": backend, "CONFIG": {"capacity": 0}},
        "other": {"BACKEND": "channels.layers.InMemoryChannelLayer", "CONFIG": {"capacity": 0}},
    }
    (tmp_path / "project.py").write_text(
        f"INSTALLED_APPS = ['rafthttp.contrib.django']\nCHANNEL_LAYERS = {layers}"
    )
    command = [sys.executable, "-m", "django", "check", "--settings", "project"]
    checked = Program.run(
        command, cwd=tmp_path, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False
    )
    assert "wrong: (rafthttp.E001) CHANNEL_LAYERS: a capacity is 0" in checked.stderr
    assert "identified 1 issue" in checked.stderr
