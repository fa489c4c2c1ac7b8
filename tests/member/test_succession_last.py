"""A member that leads last says why it waits, and does not hand over to a damaged log."""

import logging
from unittest.mock import AsyncMock, Mock

import pytest

from rafthttp import Server
from rafthttp.member import succession


def leader_beside_b(monkeypatch, *, lost=(), log_error=None):
    monkeypatch.setattr(succession, "leads_last", lambda _: True)
    answer = Mock(may_vote=True, report=Mock(leads_last=False, log_error=log_error))
    monitor = Mock(find_leading_last=set, ask_voters=AsyncMock(return_value={"b": answer}))
    leader = succession.Succession(Mock(id="a", current_term=2), monitor, Mock(), Mock(), Mock())
    leader._lost_leaders = Mock(ids=lost)
    leader._rank = lambda: [Server("b", "b:1")]
    leader._may_win = AsyncMock(return_value=True)
    leader._transfer = AsyncMock()
    return leader


@pytest.mark.parametrize(("log_error", "transfers"), [(None, 1), ("a wrong checksum", 0)])
async def test_it_hands_over_only_to_an_intact_log(monkeypatch, log_error, transfers):
    leader = leader_beside_b(monkeypatch, log_error=log_error)
    await leader._hand_over_if_last()
    assert leader._transfer.await_count == transfers


async def test_it_says_once_that_it_waits_for_a_lost_leader(monkeypatch, caplog):
    caplog.set_level(logging.INFO, "rafthttp.node")
    leader = leader_beside_b(monkeypatch, lost={"b"})
    for _ in range(3):
        await leader._hand_over_if_last()
    assert sum("went silent (b) has answered" in line for line in caplog.messages) == 1
    leader._transfer.assert_not_awaited()
