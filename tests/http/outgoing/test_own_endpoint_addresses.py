"""Which addresses a member takes for its own. Members on other hosts often have the same port."""

from types import SimpleNamespace

import pytest

from rafthttp.http.outgoing.own_endpoint import OwnEndpoint


@pytest.mark.parametrize(
    ("own", "asked", "is_at", "is_behind"),
    [
        ("192.0.2.1:80", "192.0.2.1:80", True, True),
        ("192.0.2.1:80", "192.0.2.2:80", False, False),
        ("192.0.2.1:80", "192.0.2.1:81", False, False),
        ("192.0.2.1:80", "127.0.0.1:80", False, True),
        ("192.0.2.1:80", "127.0.0.1:8000", False, True),  # the port behind a proxy
        ("127.0.0.2:80", "127.0.0.1:80", False, False),  # two members on one machine
    ],
)
async def test_only_an_address_of_this_host_and_port_is_the_own(own, asked, is_at, is_behind):
    handler = SimpleNamespace(makes_changes=True, port=8000)
    endpoint = OwnEndpoint(own, handler, client=None)  # it dials nothing, and looks up no number
    assert endpoint.is_at(asked) == is_at
    assert await endpoint.is_behind(asked, 60) == is_behind
