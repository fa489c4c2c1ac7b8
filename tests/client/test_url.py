"""Clients and administrators take the URL that `rafthttp member` prints."""

import asyncio

import pytest
import trustme
from fastapi import FastAPI

from harness.servers.in_process import address_of, loopback_listener, served
from rafthttp import AsyncClient, Client, ConfigError, Node
from rafthttp.http.administrator import Administrator
from rafthttp.http.outgoing.dial import dial_tcp
from rafthttp.http.security.secret_files import new_secret, read_secrets, write_secret


@pytest.mark.slow
async def test_all_take_a_url_with_a_path():
    listener = loopback_listener()
    node = Node(address=address_of(listener), path="/shop/raft")
    url = f"rafthttp://{address_of(listener)}?path=/shop/raft"
    async with served(node.mount(FastAPI()), listener), AsyncClient(url) as client:
        await client.cache.set("key", "value")
        with Client([url]) as blocking:
            assert await asyncio.to_thread(blocking.cache.get, "key") == "value"
        async with Administrator(read_secrets(None), dial_tcp(), path=node.path) as administrator:
            assert node.address in str(await administrator.overview(url, 60))


def sender_of(*args, **kwargs):
    return Client(*args, **kwargs).internals.get_background().sender


@pytest.mark.parametrize(
    "url",
    [
        "rafthttp://a:1,[::1]:2",
        ' "RAFTHTTP://a:1, [::1]:2/"\n',
        ("rafthttp://a:1", "rafthttp://[::1]:2"),
    ],
)
def test_a_url_is_read_as_people_write_it(url):
    assert sender_of(url).list_members()[-2:] == ["a:1", "[::1]:2"]


def test_arguments_replace_the_options_of_the_url(tmp_path):
    for name in "first", "second":
        write_secret(tmp_path / name, new_secret())
    url = f"rafthttp://a:1?timeout=3s&path=/a&key_file={tmp_path}/first"

    def read(**arguments):
        sender = sender_of(url, **arguments)
        return sender.timeout, sender._access.http.path, sender._access.key_file.path.name

    assert read() == (3, "/a", "first")
    assert read(timeout=4, path="/b", key_file=tmp_path / "second") == (4, "/b", "second")


def test_tls_in_the_url_uses_the_authority_of_the_environment(tmp_path, monkeypatch):
    assert sender_of("rafthttp://a:1?tls=false")._access.tls is None
    assert sender_of("rafthttp://a:1?tls=true")._access.tls.ca is None
    trustme.CA().cert_pem.write_to_path(tmp_path / "ca")
    monkeypatch.setenv("RAFTHTTP_TLS_CA", str(tmp_path / "ca"))
    assert sender_of("rafthttp://a:1?tls=true")._access.tls.ca == str(tmp_path / "ca")


def test_the_parts_for_adapters_are_named(caplog):
    Client("rafthttp://a:1/shop?stale=true")
    assert "ignores the /APP" in caplog.text
    assert "stale" in caplog.text


@pytest.mark.parametrize(
    ("url", "cause"),
    [
        ("rafthttp://a", "HOST:PORT"),
        ("rafthttp://:word@a:1", "password"),
        ("rafthttp://a:1?ssl=true", "encrypt nothing"),
        ("rafthttp://a:1?tls=maybe", "tls"),
        ("rafthttp+memory://", "only for adapters"),
    ],
)
def test_a_wrong_url_is_refused_with_the_cause(url, cause):
    with pytest.raises(ConfigError, match=cause):
        Client(url)


@pytest.mark.parametrize(
    ("rest", "cause"), [(",b:2", "one member"), ("?tls=true", "dial_tls"), ("?path=/a", "path=")]
)
async def test_an_administrator_neither_picks_a_member_nor_drops_an_option(rest, cause):
    async with Administrator([new_secret()], dial=None) as administrator:
        with pytest.raises(ConfigError, match=cause):
            await administrator.leave(f"rafthttp://a:1{rest}", 60)
