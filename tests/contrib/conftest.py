"""No test of an adapter shares a client or a member with another test."""

import pytest


@pytest.fixture(autouse=True)
def _always_own_adapters(own_adapters):
    pass
