"""The tutorials and the guarantees state the defaults and limits of the code."""

import inspect

import pytest

from harness.pages import ROOT
from rafthttp import Node
from rafthttp.client import client
from rafthttp.contrib.celery import settings
from rafthttp.state.sessions import answers, table

HOUR_NS = 3600 * 10**9
NODE_TIMEOUT = inspect.signature(Node.__init__).parameters["timeout"].default
WORKER_TTL = settings._BROKER_DEFAULTS["consumer_ttl"]


@pytest.mark.parametrize(
    ("page", "words", "value"),
    [
        ("tutorial/application", "503 after at most {:g} seconds", NODE_TIMEOUT),
        ("tutorial/celery", "notices after about {:g} seconds", WORKER_TTL),
        ("explanation/guarantees", "waits up to {:g} seconds", client._TIMEOUT_SECONDS),
        ("explanation/guarantees", "for up to {:g} hours", table.KEY_TTL_NS / HOUR_NS),
        ("explanation/guarantees", "over {:g} KiB", answers.ANSWER_SIZE_BYTES_MAX / 1024),
    ],
)
def test_a_page_states_the_value_of_the_code(page, words, value):
    assert words.format(value) in (ROOT / f"docs/{page}.md").read_text("utf-8")
