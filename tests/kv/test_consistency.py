"""Linearizable reads over HTTP where the leader is of another kind, or asks nobody."""

from typing import Any

from harness.waiting import until
from rafthttp.http import ForwardRequest, ForwardResponse


async def test_under_a_leader_in_go_a_followers_read_is_a_definite_refusal(
    services: Any, http: Any
) -> None:
    """hashicorp/raft takes no forwards: its raft-http answers 405. A stale read still works."""

    async def refuse(_: ForwardRequest) -> ForwardResponse:
        return ForwardResponse(405, b"unknown action\n")

    async with services(2) as (n1, n2), http(n2) as client:
        assert (await client.put("/kv/a", content=b"1")).status_code == 204
        n1.node.handler.forward = refuse
        refused = await client.get("/kv/a")
        assert refused.status_code == 503
        assert refused.json()["outcome"] == "definite"
        assert refused.json()["leader"] == {"id": "n1", "address": n1.node.address}
        await until(lambda: n2.node.state.values.get("a"), "the follower has applied the write")
        stale = await client.get("/kv/a", params={"consistency": "stale"})
        assert (stale.status_code, stale.content) == (200, b"1")
