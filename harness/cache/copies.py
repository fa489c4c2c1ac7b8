"""Copies of the cache that apply one log with chosen times."""

from harness.servers.typed_nodes import Empty
from harness.state.typed_members import Member
from harness.stored_states import check_after_command
from rafthttp import Log
from rafthttp.cache import Cache
from rafthttp.features.cache import operations
from rafthttp.features.cache.state import CacheState
from rafthttp.features.cluster_state import ClusterState
from rafthttp.features.requests import split_index
from rafthttp.raft.types import LogType

EPOCH_NS = 1_700_000_000 * 10**9


class Copies:
    """Two copies. `seconds` is the leader's time for the next entry.

    The invariants of `harness.stored_states` are checked after each entry.
    """

    def __init__(self):
        self.members = [Member(Empty), Member(Empty)]
        self.seconds = 0.0
        self._index = 0
        self._apply(self.members[0].fsm.activation())
        self.cache = Cache(self._send)

    @property
    def state(self):
        """That of the last copy."""
        return self.members[-1].fsm.cluster

    @property
    def now_ns(self):
        """The time of the next entry."""
        return EPOCH_NS + round(self.seconds * 1e9)

    def _apply(self, entry):
        self._index += 1
        log = Log(self._index, 1, LogType.COMMAND, entry, appended_at_ns=self.now_ns)
        (answer,) = {member.fsm.apply(log) for member in self.members}
        check_after_command(self.state, self._index)
        return answer

    def _call(self, function, *args):
        fsm = self.members[0].fsm
        method, entry = fsm.encode(function, args, {})
        return fsm.result(method, self._apply(entry))

    def upgrade(self):
        """Make the version of this program active."""
        self.members = [one.restarted() for one in self.members]
        self._apply(self.members[0].fsm.activation())

    def rewind(self):
        """Set the clock back to `seconds`."""
        self._call(CacheState.rewind_cache)

    def trim(self):
        """Move the clock, and remove what is due."""
        self._call(ClusterState.trim_cache, self.now_ns)

    def mark_reads(self, keys):
        """Report reads, given the keys of each namespace."""
        self._call(CacheState.mark_cache_reads, keys)

    def _send(self, request):
        get = request.operation
        if not isinstance(get, operations.Get):
            return split_index(self._call(CacheState.change_cache, self.now_ns, request.data))[0]
        self.trim()
        space, now_ns = self.state.namespaces.get(get.namespace), self.state.clock_ns
        found = [space and space.find(key, now_ns) for key in get.keys]
        return operations.encode_result((now_ns, found))


def contents(member):
    """`repr` also shows the order of each dictionary."""
    return member.fsm.cluster.clock_ns, repr(member.fsm.cluster.namespaces)
