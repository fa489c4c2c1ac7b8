"""Load the modules of `rafthttp.legacy`: in a member at its start, and elsewhere at old data.

That package builds on `state` and `features`. They import it by name, which keeps the layers apart.
"""

from importlib import import_module
from typing import Any, Final

from rafthttp.raft.errors import ReplicaFailedError, describe_error

_FOR_MEMBERS: Final = (
    *("cache", "first_log_conversion", "format0", "jobs", "queues", "stand_ins"),
    *("format1.rules", "format1.unusual_values", "imitation.constructors"),
)
"""These import all others that a member needs."""


def load_legacy_for_member() -> None:
    """Load all that a member may need: a leader or a backup can bring old data at any time."""
    for name in _FOR_MEMBERS:
        load_legacy(name)


def load_legacy(name: str) -> Any:
    """Return the module `rafthttp.legacy.NAME`.

    Raises:
        ReplicaFailedError: The import has failed. An installation may have replaced the files since
            this process started. Any other error could count as the result of a command, and this
            copy alone would skip that command.
    """
    try:
        return import_module(f"rafthttp.legacy.{name}")
    except Exception as error:
        raise ReplicaFailedError(
            f"the code for data of an earlier raft-http cannot be loaded ({describe_error(error)})."
            " If raft-http was installed again while this process ran, restart the process"
        ) from error
