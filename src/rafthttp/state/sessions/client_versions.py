"""Compare the version of a client with the releases of its cluster.

Only the class and the text of an error reach a client. So a sentence marks the error for a client
that needs a deployment, and a task that meets it waits as in a pause.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from rafthttp.raft.errors import PausedError, VersionError

_NOTE: Final = "Nothing was done. Deploy this client with the code that the members run"

DECLARE_VERSION: Final = (
    "A client without a node needs the `version` of the state machine, as in"
    " Client(version=Shop.version)"
)


class Versions(NamedTuple):
    """The lowest and the highest version whose values a program shares."""

    oldest: int
    version: int


UNDECLARED: Final = Versions(0, 0)
VERSION_END: Final = 1 << 62
"""A message can record any version below this one."""


def check_versions(client: Versions, active_version: int, floor: int) -> None:
    """Raise if the values of a client may mean something else than those of the active release.

    Args:
        client: its versions, or `UNDECLARED`.
        active_version: of the application.
        floor: the last version that has converted values, or 0.

    Raises:
        VersionError: the client may be from before that conversion.
        PausedError: its release is not active yet.
    """
    if client == UNDECLARED and floor:
        raise outdated_error(
            f"version {floor} has converted values, and this client names no version."
            f" {DECLARE_VERSION}. One of raft-http 0.12 needs an upgrade"
        )
    if client.version < floor:
        raise outdated_error(
            f"version {floor} has converted values, and this client has version {client.version}."
            " If its code is newer, give Client the node, or version="
        )
    if client.oldest > active_version:
        raise PausedError(
            f"this client needs version {client.oldest}, and version {active_version} is still"
            " active. Nothing was done. Try again once `rafthttp release wait` has returned"
        )


def outdated_error(cause: str) -> VersionError:
    """Return the error for a client that cannot go on until it is deployed."""
    return VersionError(f"{cause}. {_NOTE}")


def is_outdated(error: BaseException) -> bool:
    """Return whether an error is from `outdated_error`."""
    return isinstance(error, VersionError) and _NOTE in str(error)
