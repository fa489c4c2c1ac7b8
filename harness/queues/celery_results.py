"""Celery's result back end on a member in memory."""

import pytest
from celery import Celery

import rafthttp.contrib.celery  # noqa: F401 - registers the URL
from rafthttp import Client, Node
from rafthttp.contrib import clients
from rafthttp.host.guesses import callers

callers.blocks_loop = False  # the import has set it, which must not change the nodes of other tests


@pytest.fixture
def member(monkeypatch, own_adapters):
    """A client of the member that `rafthttp://` finds."""
    with Node() as node, Client(node) as client:
        monkeypatch.setattr(clients, "find_members", lambda *_: node)
        yield client


def app_with(url="rafthttp://", **settings):
    """Return an application whose broker is in memory."""
    app = Celery(broker="memory://", backend=url, set_as_current=False, fixups=[])
    app.conf.update(settings)
    return app
