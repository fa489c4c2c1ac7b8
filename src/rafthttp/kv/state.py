"""The state of the key-value service: a sorted dictionary, and the commands that change it."""

from __future__ import annotations

from sortedcontainers import SortedDict

from rafthttp import StateMachine, command
from rafthttp.kv.model import Condition, KeyInfo, check_key


class KeyValues(StateMachine):
    """Keeps keys and values in memory, sorted by key. A `Client` can call the commands, too."""

    values: SortedDict[str, bytes]

    @command
    def put(self, key: str, value: bytes, condition: Condition | None = None) -> None:
        """Store a value, or raise `ConditionFailedError`."""
        check_key(key)
        if condition is not None:
            condition.check(self.values.get(key))
        self.values[key] = value

    @command
    def delete(self, key: str, condition: Condition | None = None) -> None:
        """Delete a key, or raise `ConditionFailedError`. A missing key is not an error."""
        check_key(key)
        if condition is not None:
            condition.check(self.values.get(key))
        self.values.pop(key, None)

    def page(self, prefix: str, after: str, limit: int) -> list[KeyInfo]:
        """Return up to `limit` keys in order that begin with `prefix` and come after `after`."""
        found: list[KeyInfo] = []
        for key in self.values.irange(max(prefix, after), inclusive=(prefix > after, True)):
            if len(found) == limit or not key.startswith(prefix):
                break  # keys with the same prefix are next to each other
            found.append(KeyInfo(key, len(self.values[key])))
        return found
