"""Format 1 is imported only where it is met, so a new cluster loads no more than this module."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from rafthttp.raft.errors import ReplicaFailedError, describe_error
from rafthttp.state.encoding.methods import Method


@contextmanager
def importing_format_1() -> Iterator[None]:
    """Raise `ReplicaFailedError` if the import in this block fails.

    An installation may have replaced the files since this process started. Any other error could
    count as the result of a command, and this copy alone would skip that command.
    """
    try:
        yield
    except Exception as error:
        raise ReplicaFailedError(
            f"the code for data of raft-http 0.2 cannot be loaded ({describe_error(error)})."
            " If raft-http was installed again while this process ran, restart the process"
        ) from error


def decode_old_result(method: Method, answer: bytes) -> Any:
    """Return the result in an answer of format 1."""
    from rafthttp.state.format1 import methods

    return methods.decode_old_result(method, answer)
