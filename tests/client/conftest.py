"""Fixtures for all tests of clients."""

import pytest

from rafthttp.client import contacts


@pytest.fixture(autouse=True)
def keep_to_the_first_member(monkeypatch):
    """On a busy machine, the second member could answer a greeting before the first."""
    monkeypatch.setattr(contacts, "HEAD_START_SECONDS", 600)
