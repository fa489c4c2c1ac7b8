"""The advice for a missing member of this host is made only for an error that a caller gets."""

import sys

import pytest
from django.apps import AppConfig
from django.apps.registry import Apps

from harness.servers.ports import free_ports
from rafthttp import AsyncClient, Client, Node
from rafthttp.client import own_host
from rafthttp.host.guesses import stacks
from rafthttp.host.host import Host
from rafthttp.http import Listener
from rafthttp.raft.errors import ShutdownError


@pytest.fixture
def costs(monkeypatch):
    """List each reading of all stacks, and each search for advice in the data directory."""
    costs = []

    def count(owner, name):
        function = getattr(owner, name)

        def counted(*args):
            costs.append(name)
            return function(*args)

        monkeypatch.setattr(owner, name, counted)

    count(stacks, "list_stacks")
    count(Host, "manual_start_advice")
    monkeypatch.setattr(own_host, "GRACE_SECONDS", 0)
    return costs


async def test_calls_that_another_member_answers_make_no_advice(tmp_path, costs):
    (port,) = free_ports(1)
    secret = tmp_path / "secret"
    secret.touch(0o600)
    secret.write_text("0123456789abcdef" * 2)
    settings = {"address": f"127.0.0.1:{port}", "secret_file": secret}
    async with (
        Node(**settings) as node,
        Listener(node.handler, "127.0.0.1", port, path=node.path),
        AsyncClient(Node(**settings)) as client,
    ):
        await client.cache.set("key", 1)
        assert await client.cache.get("key") == 1
        async with client.lock("one"):
            pass
    assert costs == []


def test_a_call_that_fails_in_several_rounds_makes_its_advice_once(tmp_path, costs, monkeypatch):
    is_in_vain = iter([False, False, True])
    monkeypatch.setattr(own_host.OwnHost, "is_in_vain", lambda *_: next(is_in_vain))
    with (
        Client(Node(data_dir=tmp_path), timeout=200) as client,
        pytest.raises(ShutdownError, match=r"^this host's member: no member.* runs here\. Start"),
    ):
        client.cache.get("key")
    assert costs == ["list_stacks", "manual_start_advice"]


def test_the_advice_names_the_start_up_of_django_even_if_it_is_read_afterwards(tmp_path, costs):
    with Client(Node(data_dir=tmp_path), timeout=200) as client:

        class Shop(AppConfig):
            path = str(tmp_path)

            def ready(self):
                client.cache.get("key")

        with pytest.raises(ShutdownError) as during:
            Apps([Shop("shop", sys.modules[__name__])])
        with pytest.raises(ShutdownError) as afterwards:
            client.cache.get("key")
    assert str(during.value).endswith(f"runs here. {stacks.DURING_START_UP}")
    assert "Django" not in str(afterwards.value)


def test_a_program_without_django_reads_no_stacks_for_its_advice(tmp_path, costs, monkeypatch):
    monkeypatch.delitem(sys.modules, "django")
    with (
        Client(Node(data_dir=tmp_path), timeout=200) as client,
        pytest.raises(ShutdownError, match="Start it with"),
    ):
        client.cache.get("key")
    assert costs == ["manual_start_advice"]
