"""A copy of the state without a member, whose log has the entries and times that a scene chooses.

The checksum after an entry covers the state, so a replay by another rule changes it.
"""

import json
from io import BytesIO

from harness.archives.applications.common import DATA
from rafthttp import Log, StateMachine
from rafthttp.features.cluster_state import ClusterState
from rafthttp.raft.types import LogType
from rafthttp.state.replica.comparison import StateDivider
from rafthttp.state.replica.fsm import TypedFSM

_START_NS = 10**18
_ENTRY_NS = 10**8
_CHECKSUMS_KEPT = 100
"""Each checksum covers the earlier ones, so a sample of them is enough."""


class Empty(StateMachine):
    pass


class Copy:
    def __init__(self, application=Empty):
        self.fsm = TypedFSM(application, ClusterState)
        self.log = []
        self.checksums = []

    @property
    def state(self):
        """The state of the library."""
        return self.fsm.cluster

    def apply(self, entry):
        self.log.append(entry.hex())
        index = len(self.log)
        time_ns = _START_NS + index * _ENTRY_NS
        self.fsm.apply(Log(index, 1, LogType.COMMAND, entry, appended_at_ns=time_ns))
        history = self.fsm.history
        self.checksums.append([index, history.checksum, history.results])

    def call(self, function, *arguments):
        self.apply(self.fsm.encode(function, arguments, {})[1])

    def call_library(self, name, *arguments):
        self.call(getattr(ClusterState, name), *arguments)

    def activate(self):
        self.apply(self.fsm.activation())

    def compare(self):
        """Let the checksum cover the whole state."""
        divider = StateDivider(self.fsm.rules)
        while parts := divider.next_parts(self.fsm.rules):
            self.call_library("compare", parts)

    def take_snapshot(self):
        sink = BytesIO()
        self.fsm.snapshot().persist(sink)
        return sink.getvalue()

    def store_snapshot(self):
        DATA.mkdir(exist_ok=True)
        (DATA / f"snapshot-{len(self.log)}").write_bytes(self.take_snapshot())

    def store_log(self):
        DATA.mkdir(exist_ok=True)
        (DATA / "log").write_text(json.dumps(self.log))

    def replay(self, *, from_snapshot=False):
        """Apply the stored log, or restore the stored snapshot and apply the rest."""
        entries = json.loads((DATA / "log").read_text())
        if from_snapshot:
            (file,) = DATA.glob("snapshot-*")
            self.fsm.restore(BytesIO(file.read_bytes()))
            self.log = entries[: int(file.name.removeprefix("snapshot-"))]
        for entry in entries[len(self.log) :]:
            self.apply(bytes.fromhex(entry))
        return self

    def sample_checksums(self):
        return self.checksums[:: -max(len(self.checksums) // _CHECKSUMS_KEPT, 1)][::-1]
