"""Give the fields of a release their defaults when the release becomes active.

Until then, only the members with the new program have them, each since another log entry. An old
command may have filled them meanwhile.
"""

from __future__ import annotations

from rafthttp.state.replica.rules import Rules


def reset_new_parts(before: Rules) -> None:
    """Reset all of a state machine that was not active under the rules `before`, in format 2."""
    definition = before.machine._definition
    for name in definition.fields.keys() - set(before.fields):
        setattr(before.machine, name, definition.initial_value(name))
