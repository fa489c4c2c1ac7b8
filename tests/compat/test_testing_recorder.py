"""The first release's `Recorder` survives a snapshot."""

import io

from rafthttp.compat.testing import Recorder
from rafthttp.raft.types import Log, LogType


def test_a_restored_recorder_has_the_commands_and_counts_on():
    recorder, restored, file = Recorder(), Recorder(), io.BytesIO()
    recorder.apply(Log(3, 1, LogType.COMMAND, b"one"))
    recorder.snapshot().persist(file)
    restored.apply(Log(3, 1, LogType.COMMAND, b"replaced"))
    restored.restore(io.BytesIO(file.getvalue()))
    assert restored.apply(Log(4, 1, LogType.COMMAND, b"two")) == 2
    assert restored.data == [b"one", b"two"]
