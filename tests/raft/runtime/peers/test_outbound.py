"""Messages of a peer that no correct member sends, or only an earlier hashicorp/raft."""

from contextlib import asynccontextmanager

import pytest

from harness.raft.memory_cluster import Recorder
from harness.waiting import until
from rafthttp.raft import InmemNetwork, InmemTransport, MemoryStore, Raft
from rafthttp.raft.errors import RemoteError
from rafthttp.raft.runtime.number_limits import NUMBER_MAX
from rafthttp.raft.types import Configuration, Server, State
from rafthttp.raft.wire.records import (
    AppendEntriesResponse,
    RequestPreVoteResponse,
    RequestVoteRequest,
    RequestVoteResponse,
    RPCHeader,
    TimeoutNowRequest,
)
from rafthttp.testing.cluster import fast_config

OWN, OTHER = Server("n1", "a:1"), Server("n2", "a:2")
HEADER = RPCHeader(id=OTHER.id, address=OTHER.address)
IGNORED = f"Ignoring a reply of n2, because no correct member can be in its term, {NUMBER_MAX}."


class Agreeing:
    """A peer that grants every vote, and has every entry."""

    def on_request_pre_vote(self, request, rpc):
        rpc.respond(RequestPreVoteResponse(HEADER, request.term, True))

    def on_request_vote(self, request, rpc):
        rpc.respond(RequestVoteResponse(HEADER, request.term, True))

    def on_append_entries(self, request, rpc):
        last = request.prev_log_index + len(request.entries.records)
        rpc.respond(AppendEntriesResponse(HEADER, request.term, last, True, False))

    def on_peer_streams_closed(self, peer):
        pass


class VotesFromTheLastTerm(Agreeing):
    def on_request_vote(self, request, rpc):
        rpc.respond(RequestVoteResponse(HEADER, NUMBER_MAX, False))


class AppendsFromTheLastTerm(Agreeing):
    def on_append_entries(self, request, rpc):
        rpc.respond(AppendEntriesResponse(HEADER, NUMBER_MAX, 0, False, False))


class KnowsNoPreVote(Agreeing):
    def on_request_pre_vote(self, request, rpc):
        rpc.fail("unexpected command")


@asynccontextmanager
async def server_beside(peer):
    network = InmemNetwork()
    transport = InmemTransport(network, OTHER.address)
    transport.start(HEADER, peer)
    raft = await Raft.start(
        fast_config(OWN.id), Recorder(), MemoryStore(), None, InmemTransport(network, OWN.address)
    )
    try:
        await raft.bootstrap_cluster(Configuration((OWN, OTHER)))
        yield raft, transport
    finally:
        await raft.shutdown()
        await transport.close()


@pytest.mark.parametrize("peer", [VotesFromTheLastTerm, AppendsFromTheLastTerm])
async def test_a_term_that_leaves_no_room_for_elections_is_not_taken_over(peer, caplog):
    async with server_beside(peer()) as (raft, _):
        await until(lambda: IGNORED in caplog.text)
        assert raft._driver.core.term < NUMBER_MAX // 2
        assert raft.failure is None


async def test_a_peer_that_knows_no_pre_vote_does_not_prevent_an_election():
    async with server_beside(KnowsNoPreVote()) as (raft, _):
        await until(lambda: raft.state is State.LEADER)


async def test_only_the_leader_can_ask_a_server_to_take_over():
    async with server_beside(Agreeing()) as (_, transport):
        with pytest.raises(RemoteError, match="not from the leader of this server"):
            await transport.timeout_now(OWN, TimeoutNowRequest(HEADER), 60)


async def test_a_vote_for_a_sender_without_an_id_is_a_vote_for_the_member_at_its_address():
    class Silent(Agreeing):
        def on_request_pre_vote(self, request, rpc):
            rpc.fail("not now")

    async with server_beside(Silent()) as (_, transport):
        for header in (RPCHeader(2), HEADER):  # a second candidate would get no vote in this term
            request = RequestVoteRequest(header, 5, OTHER.address, 9, 4, leadership_transfer=True)
            assert (await transport.request_vote(OWN, request, 60)).granted
