"""Load a module of `rafthttp.legacy` where old data are met, so that other clusters load none.

That package builds on `state` and `features`. They import it by name, which keeps the layers apart.
"""

from importlib import import_module
from typing import Any

from rafthttp.raft.errors import ReplicaFailedError, describe_error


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
