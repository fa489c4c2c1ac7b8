"""A node keeps spare streams to the members that are distant now."""

import asyncio
from unittest import mock

from rafthttp.member.links import spare_streams
from rafthttp.member.links.trials import TrialAnswer
from rafthttp.raft.types import Configuration, Server


async def test_the_streams_follow_a_member_that_starts_late_moves_away_and_comes_back(monkeypatch):
    monkeypatch.setattr(spare_streams, "_PAUSE_SECONDS", 0)
    monkeypatch.setattr(spare_streams, "_ROUNDS_PER_MEASUREMENT", 2)
    raft = mock.Mock()
    raft.get_configuration().configuration = Configuration((Server("n2", "n2:1"),))
    trials = mock.AsyncMock()
    rounds = asyncio.Queue()
    spares = mock.Mock(keep=lambda counts, _: rounds.put_nowait(bool(counts)))
    streams = spare_streams.SpareStreams(raft, spares, str, trials, lambda: True)
    task = asyncio.create_task(streams.keep_to_distant(None))

    async def keeps_streams_at(seconds):
        trials.ask.return_value = seconds and TrialAnswer(seconds, None)
        return [await rounds.get() for _ in range(4)][-1]

    try:
        assert not await keeps_streams_at(None)
        assert not await keeps_streams_at(0.001)
        assert await keeps_streams_at(0.3)
        assert await keeps_streams_at(None)
        assert not await keeps_streams_at(0.001)
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
