"""A member without an application refuses the log of an FSM."""

import pytest

from rafthttp import FSM, Node
from rafthttp.member.standalone import StandaloneSetup
from rafthttp.node.run_mode import RunMode
from rafthttp.raft.errors import DataDirectoryError


class Echo(FSM):
    def apply(self, log):
        return log.data

    def snapshot(self):
        raise NotImplementedError

    def restore(self, source):
        raise NotImplementedError


async def test_the_log_of_an_fsm_is_refused(tmp_path):
    async with Node(Echo(), data_dir=tmp_path) as application:
        await application.apply(b"first")
    standalone = Node(data_dir=tmp_path)
    with (
        standalone.process.running_as(RunMode(setup=StandaloneSetup())),
        pytest.raises(DataDirectoryError, match="has an application's state"),
    ):
        await standalone.start()
