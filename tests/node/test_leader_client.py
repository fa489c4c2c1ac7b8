"""The errors that a member's caller gets from the leader or a proxy, and when the leader stops."""

from __future__ import annotations

from contextlib import AsyncExitStack

import pytest
from starlette.applications import Starlette

from harness.memory_cluster import Recorder
from harness.servers.endpoints import uvicorn_server
from harness.servers.in_memory import in_memory
from harness.servers.ports import free_ports
from harness.waiting import until
from rafthttp import (
    EntryTooLargeError,
    Leader,
    Node,
    Outcome,
    RaftError,
    ServerAddress,
    ServerID,
    SessionFSM,
)
from rafthttp.http import ForwardRequest, ForwardResponse
from rafthttp.node.forward_messages import ForwardRefusedError, raise_for_status
from rafthttp.raft import ForwardError
from rafthttp.raft.errors import UnknownLeaderError

LEADER = Leader(ServerID("n1"), ServerAddress("127.0.0.1:1"))


@pytest.mark.parametrize(
    ("status", "kind", "outcome"),
    [
        (405, ForwardRefusedError, Outcome.DEFINITE),
        (401, ForwardRefusedError, Outcome.DEFINITE),
        (409, ForwardError, Outcome.UNKNOWN),  # a proxy has sent the request twice
        (413, EntryTooLargeError, Outcome.DEFINITE),
        (503, ForwardError, Outcome.UNKNOWN),
        (500, ForwardError, Outcome.UNKNOWN),
        (502, ForwardError, Outcome.UNKNOWN),
        (504, ForwardError, Outcome.UNKNOWN),
        (204, ForwardError, Outcome.UNKNOWN),
    ],
)
def test_a_status_has_one_error_and_one_outcome(
    status: int, kind: type[RaftError], outcome: Outcome
) -> None:
    with pytest.raises(kind) as caught:
        raise_for_status(LEADER, status, "text")
    assert caught.value.outcome is outcome
    if status == 405:  # from a leader in Go: the caller learns where to send the command
        assert caught.value.leader == LEADER


@pytest.mark.parametrize("status", [409, 503])
def test_a_refusal_is_definite_only_if_the_member_says_so(status: int) -> None:
    with pytest.raises(UnknownLeaderError) as caught:
        raise_for_status(LEADER, status, "closing", nothing_done=True)
    assert caught.value.outcome is Outcome.DEFINITE
    with pytest.raises(ForwardError):
        raise_for_status(LEADER, 502, "a proxy's", nothing_done=True)


@pytest.mark.parametrize("applies_once", [False, True])
async def test_a_command_under_way_succeeds_when_plain_uvicorn_stops(applies_once: bool) -> None:
    ports = free_ports(3)
    addresses = [f"127.0.0.1:{port}" for port in ports]
    nodes: list[Node] = [
        Node(SessionFSM(Recorder()) if applies_once else Recorder(), **in_memory(number, addresses))
        for number in (1, 2, 3)
    ]
    leader, follower, _ = nodes
    async with AsyncExitStack() as stack:
        (_, server), *_ = [
            await stack.enter_async_context(
                uvicorn_server(
                    node.mount(Starlette()), "h11", port, ws="websockets-sansio", lifespan="on"
                )
            )
            for node, port in zip(nodes, ports, strict=True)
        ]
        await until(lambda: len(follower.raft.get_configuration().configuration.voters) == 3)
        assert await follower.apply(b"1") == 1
        assert leader.handler is not None
        answer = leader.handler.forward
        on_stream: set[bool] = set()

        async def stop_before_answering(request: ForwardRequest) -> ForwardResponse:
            assert answer is not None
            response = await answer(request)
            if request.op in ("apply", "read_index"):
                on_stream.add("Upgrade" in request.headers)
            if request.op == "apply":
                server.should_exit = True
                await until(lambda: not server.servers[0].is_serving(), "uvicorn stops")
            return response

        leader.handler.forward = stop_before_answering
        await follower.linearizable()
        assert await follower.apply(b"1") == 2
        assert on_stream == {True}
