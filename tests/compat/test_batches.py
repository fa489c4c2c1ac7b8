"""A state machine that overrides `apply_batch` still gets every command through it."""

import pytest

from rafthttp import Log, Node, SessionFSM
from rafthttp.compat.testing import Recorder
from rafthttp.raft import LogType


async def test_a_batch_is_committed_and_its_errors_reach_the_client():
    with pytest.warns(DeprecationWarning, match="commit in end_batch") as caught:

        class Committing(Recorder):
            committed = 0

            def apply_batch(self, logs):
                results = super().apply_batch(logs)
                self.committed = len(self.logs)
                return results

    assert [one.filename for one in caught] == [__file__]

    class Choosy(Committing):
        def apply(self, log):
            if not log.data:
                raise ValueError("empty")
            return super().apply(log)

    fsm = Choosy()
    async with Node(SessionFSM(fsm)) as node:
        assert await node.apply(b"x") == fsm.committed == 1
        with pytest.raises(ValueError, match="empty"):
            await node.apply(b"")
    assert fsm.data == [b"x"]


def test_every_state_machine_inherits_it():
    logs = [Log(index, 1, LogType.COMMAND, b"x") for index in (1, 2)]
    with pytest.warns(DeprecationWarning, match="call apply for each"):
        assert SessionFSM(Recorder()).apply_batch(logs) == [1, 2]
