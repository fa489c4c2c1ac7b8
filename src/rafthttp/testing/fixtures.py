"""The fixtures for pytest. In `conftest.py`: `pytest_plugins = ["rafthttp.testing.fixtures"]`."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from rafthttp.node.member_process.in_thread import end_unasked_members
from rafthttp.node.role import Role, giving


@pytest.fixture
def raft_in_memory() -> Iterator[None]:
    """Give a test an empty state in memory, with a clock of its own, whatever the settings are.

    This holds for every node that the test uses through a test client, `Client(node)` or
    `async with node:`, and for the adapters of Django and `limits`.
    """
    end_unasked_members()
    with giving(Role.TEST):
        try:
            yield
        finally:
            end_unasked_members()
