"""How often a leader gives way if no voter can tell whether it would do better, in virtual time."""

import asyncio
from itertools import pairwise
from unittest.mock import Mock

from harness.clocks.virtual_time import in_virtual_time
from rafthttp.member import succession
from rafthttp.member.links.watch import LinkFault


@in_virtual_time
async def test_the_pause_after_a_guess_doubles_up_to_an_hour_and_starts_anew_later(monkeypatch):
    clock = asyncio.get_running_loop().time
    guessed_at = []
    monkeypatch.setattr(succession, "fall_silent", lambda *_: guessed_at.append(clock()))
    raft = Mock()
    raft.reloadable_config.return_value = Mock(heartbeat_timeout=1, election_timeout=1)
    leader = succession.Succession(raft, Mock(), lambda: None, Mock(), Mock())

    async def pauses_in_minutes(count):
        guessed_at.clear()
        while len(guessed_at) <= count:
            await leader._give_way(LinkFault("a fault", can_transfer=False, successors=None))
            await asyncio.sleep(60.01)
        return [round((later - earlier) / 60) for earlier, later in pairwise(guessed_at)]

    assert await pauses_in_minutes(8) == [1, 2, 4, 8, 16, 32, 60, 60]
    await asyncio.sleep(2 * 3600)
    assert await pauses_in_minutes(2) == [1, 2]
