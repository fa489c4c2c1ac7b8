"""The invariants of the state that the library keeps in the log: one function for each feature.

Each holds after every command, by the rules of every version of `ClusterState`. It only reads
stored fields, and raises an `InvariantError` whose text begins with the invariant's name.
"""

from harness.stored_states.cache import check_cache
from harness.stored_states.commands import check_after_command, checked_commands
from harness.stored_states.locks import check_locks
from harness.stored_states.pauses import check_pauses
from harness.stored_states.queues import check_queues

__all__ = [
    "check_after_command",
    "check_cache",
    "check_locks",
    "check_pauses",
    "check_queues",
    "checked_commands",
]
