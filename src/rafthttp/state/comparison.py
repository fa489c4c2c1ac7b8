"""Compare the whole state of all copies, part by part, without a long pause.

Members take their snapshots at different log indexes, so they cannot compare those. Instead the
leader writes entries that each name some parts of the state. Every copy adds the checksum of these
parts to its `History`, where `Agreement` finds a difference.

A part is `[state machine, start, stop, *path]`: the values from `start` to `stop` in the value that
the path leads to. Each number is a position; the first of a path is that of a field.
"""

from __future__ import annotations

import sys
from collections.abc import Collection, Sequence
from itertools import islice
from typing import Any, Final, TypeAlias

from rafthttp.state.active_rules import ActiveRules
from rafthttp.state.rules import Rules
from rafthttp.state.values.checksums import Checksums, TooLargeError, opened
from rafthttp.state.values.packing import DEPTH_MAX, pack

COMPARE: Final = "raft.compare"

Part: TypeAlias = list[int]

WORK_MAX = 2000
"""Values for one entry: about two milliseconds. Not `Final`, so that tests can lower it."""
_SKIPS_PER_WORK: Final = 500
"""To skip so many items of a dictionary costs as much as one value. A part far from the beginning
is that much larger, so that the whole comparison grows only as the state does."""


def checksum_of(rules: ActiveRules, parts: Sequence[Part]) -> bytes:
    """Return the checksum of parts of this copy of the state. They need not exist."""
    machines = [(one, Checksums(one.compared)) for one in rules.of.values()]
    found: list[Any] = []
    for number, start, stop, *path in parts:
        own, checksums = machines[number]
        labels, keys, items = _follow(own, path)
        values = [
            *labels,
            len(items),
            *islice(keys or (), start, stop),
            *islice(items, start, stop),
        ]
        found.append(checksums.parts(values))
    return pack(found)


def whole_checksum(rules: Rules) -> int:
    """Return the checksum of all fields of a state machine, however long that takes."""
    values = vars(rules.machine)
    return Checksums(rules.compared).of([values[name] for name in sorted(values)])


def _follow(
    rules: Rules, path: Sequence[int]
) -> tuple[list[Any], Collection[Any] | None, Collection[Any]]:
    """Return the labels and keys along a path, and the keys and values at its end."""
    values = vars(rules.machine)
    labels: list[Any] = []
    keys: Collection[Any] | None = None
    items: Collection[Any] = [values.get(name) for name in rules.fields]
    for position in path:
        labels += islice(keys or (), position, position + 1)
        label, keys, items = opened(rules.compared, next(islice(items, position, None), None))
        labels.append(pack(label))
    return labels, keys, items


class Sweep:
    """Divides the state into parts, on the leader. Commands go on between two calls.

    It goes from the last item to the first, so that no deletion moves an item past it.
    """

    def __init__(self, rules: ActiveRules) -> None:
        self._waiting = [(number, sys.maxsize, list[int]()) for number in range(len(rules.of))]
        """Containers that are not done: the state machine, the end of what is left, the path."""
        self._large: set[int] = set()

    def next_parts(self, rules: ActiveRules) -> list[Part]:
        """Return the parts for the next entry, or none at the end."""
        parts: list[Part] = []
        machines = list(rules.of.values())
        checksums: Checksums | None = None
        work_max = WORK_MAX
        while self._waiting and (checksums is None or checksums.work < work_max):
            number, stop, path = self._waiting[-1]
            if parts and parts[0][0] != number:
                break
            self._waiting.pop()
            if checksums is None:
                checksums = Checksums(machines[number].compared)
                checksums.large = self._large
            _, _, items = _follow(machines[number], path)
            start = stop = min(stop, len(items))
            count = max(WORK_MAX, stop // _SKIPS_PER_WORK)
            work_max = max(work_max, count)
            large: list[Any] = []
            for item in reversed(list(islice(items, max(stop - count, 0), stop))):
                work = _measure(checksums, item, is_last_level=len(path) >= DEPTH_MAX)
                if work is None:
                    large.append(item)
                    break
                start -= 1
                # Other items may lead to the same objects, which then cost nothing more.
                work_max = max(work_max, 2 * work)
                if checksums.work >= work_max:
                    break
            parts.append([number, start, stop, *path])
            if start > len(large):
                self._waiting.append((number, start - len(large), path))
            if large:
                self._large.add(id(large[0]))
                self._waiting.append((number, sys.maxsize, [*path, start - 1]))
                break
        return parts


def _measure(checksums: Checksums, item: Any, *, is_last_level: bool) -> int | None:
    """Return the work for an item, or None if it should be divided."""
    before = checksums.work
    checksums.is_tangled = is_last_level or type(item) in (str, bytes)
    checksums.work_max = before + WORK_MAX
    try:
        checksums.parts([item])
    except TooLargeError:
        return None
    return checksums.work - before
