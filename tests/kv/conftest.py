"""A key-value service on real sockets in the test's own event loop."""

from collections.abc import AsyncGenerator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from typing import Any

import httpx
import pytest

from harness.servers.in_memory import in_memory
from harness.servers.in_process import address_of, loopback_listener, served
from harness.waiting import until
from rafthttp import Config, Node, ServerID
from rafthttp.kv.app import create_app
from rafthttp.kv.state import KeyValues


@dataclass(slots=True)
class Member:
    """One node of a service."""

    node: Node[KeyValues]
    url: str


@asynccontextmanager
async def _services(
    size: int = 1,
    *,
    election_timeout: float = 0.3,
    config: dict[str, Any] | None = None,
    call_timeout: float = 5.0,
    **options: Any,
) -> AsyncGenerator[list[Member]]:
    listeners = [loopback_listener() for _ in range(size)]
    timeout = election_timeout if size > 1 else 0.03  # one alone only waits for itself
    members: list[Member] = []
    addresses = [address_of(listener) for listener in listeners]
    async with AsyncExitStack() as stack:
        for number, listener in enumerate(listeners, 1):
            node = Node(
                KeyValues,
                call_timeout=call_timeout,
                **in_memory(number, addresses),
                config=Config(
                    ServerID(f"n{number}"),
                    heartbeat_timeout=timeout,
                    election_timeout=timeout,
                    leader_lease_timeout=timeout,
                    **(config or {}),
                ),
            )
            await stack.enter_async_context(served(create_app(node, **options), listener))
            members.append(Member(node, f"http://{node.address}"))

        def whole(member: Member) -> bool:
            voters = member.node.raft.get_configuration().configuration.voters
            typed = member.node._given.typed
            is_active = typed is not None and bool(typed.rules.active)
            return is_active and len(voters) == size and member.node.leader is not None

        await until(lambda: all(whole(member) for member in members), "all are voters")
        yield members


@pytest.fixture
def services() -> Callable[..., Any]:
    """`async with services(size) as members`."""
    return _services


@pytest.fixture
def http() -> Callable[..., httpx.AsyncClient]:
    """A client that goes nowhere but to the given URL."""

    def make(member: Any, **options: Any) -> httpx.AsyncClient:
        return httpx.AsyncClient(base_url=member.url, trust_env=False, **options)

    return make
