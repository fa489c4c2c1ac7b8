"""Give the fields and attributes of a release their defaults when the release becomes active.

Until then, only the members with the new program have them, each since another log entry. An old
command may have filled them meanwhile.
"""

from __future__ import annotations

from rafthttp.state.encoding.schema import Schema
from rafthttp.state.replica.rules import ExactRules, Rules
from rafthttp.state.values.format1.shapes import new_attributes
from rafthttp.state.values.resets import with_defaults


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
        parts = new_attributes(definition.old_fields.types, schema.fields)
    for name in definition.fields.keys() - set(active):
        values[name] = definition.initial_value(name)
    # Enums and typed dictionaries also grow, but have no defaults.
    new = {
        kind: names
        for kind, added in parts.items()
        if (names := added.intersection(table.defaults.get(kind, ())))
    }
    if new:
        active = [name for name in active if name in values]
        replaced = with_defaults(table, new, [values[name] for name in active])
        values.update(zip(active, replaced, strict=True))
