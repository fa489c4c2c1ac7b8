"""Give the fields and attributes of a release their defaults when the release becomes active.

Until then, only the members with the new program have them, each since another log entry. A command
that is already active may have filled them meanwhile.
"""

from __future__ import annotations

import logging
from typing import Any, Final

from rafthttp.state.encoding.format1 import format1
from rafthttp.state.encoding.schema import Schema
from rafthttp.state.replica.rules import ExactRules, Rules
from rafthttp.state.values.resets import with_defaults
from rafthttp.state.values.table import Table
from rafthttp.state.values.writer import dump

_log: Final = logging.getLogger("rafthttp.node")


def reset_new_parts(before: Rules, schema: Schema | None) -> None:
    """Reset all of a state machine that was not active before an activation.

    Args:
        before: its rules until then.
        schema: its schema until then, or None if this is the first activation.
    """
    if schema is None:
        return
    machine, table = before.machine, before.table
    definition, values = machine._definition, vars(machine)
    if isinstance(before, ExactRules):
        active, parts = list(before.fields), table.new_parts
    else:
        active = list(schema.fields["object"])
        parts = format1().OldFields(definition).new_parts(schema.fields)
    discarded = []
    for name in sorted(definition.fields.keys() - set(active)):
        default = definition.initial_value(name)
        if not _is_same(definition.table, values.get(name, default), default):
            discarded.append(f"the value of {definition.name}.{name}")
        values[name] = default
    # Enums and typed dictionaries also grow, but have no defaults.
    new = {
        kind: names
        for kind, added in parts.items()
        if (names := added.intersection(table.defaults.get(kind, ())))
    }
    if new:
        active = [name for name in active if name in values]
        present = [values[name] for name in active]
        replaced = with_defaults(table, new, present)
        values.update(zip(active, replaced, strict=True))
        if replaced is not present:
            places = sorted(f"{kind.__name__}.{name}" for kind in new for name in new[kind])
            discarded.append(f"any value of {', '.join(places)}")
    if discarded:
        _log.warning(
            "a release has taken effect, and what is new in it begins with its default. This"
            " discards %s. To lose no write, raise `version`, and let a command fill what is new"
            " only where self.entry.version is at least that",
            " and ".join(discarded),
        )


def _is_same(table: Table, value: Any, default: Any) -> bool:
    try:
        return dump(table, value) == dump(table, default)
    except Exception:  # noqa: BLE001 - a value that cannot be kept must not stop the activation
        return False
