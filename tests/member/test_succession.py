"""The variable that lets a member lead only while no other can."""

import pytest

from rafthttp import ConfigError, Node
from rafthttp.member.succession import is_set_to_lead_last


async def test_the_only_voter_leads_although_it_is_set_to_lead_last(monkeypatch):
    monkeypatch.setenv("RAFTHTTP_LEADS_LAST", " Yes ")
    async with Node() as node:
        await node.linearizable()
        overview = await node.overview()
    assert overview.leader == node.id
    assert overview.servers[0].report.leads_last


def test_a_value_that_is_no_switch_is_refused_by_name(monkeypatch):
    monkeypatch.setenv("RAFTHTTP_LEADS_LAST", "n3")
    with pytest.raises(ConfigError, match="RAFTHTTP_LEADS_LAST"):
        is_set_to_lead_last()
