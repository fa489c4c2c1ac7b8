"""`Chords`: keeps the parts of unfinished chords in a namespace that evicts nothing.

The keys of a chord begin with the key of its group:

- `/size` is the number of parts. Celery sets it before it sends the last one, and it is removed
  once the callback was sent. So the chord is complete while that many parts have returned.
- `/parts` is a list (`operations.Append`) of their states and results, by task id.
- `/added` is a list of the tasks of `add_to_chord`.
- `/shape` has the ids of a header with nested groups.
- `/body` is the callback, for the case that no worker can read the message of the last part.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from rafthttp.contrib.celery.shortening import shorten_key
from rafthttp.contrib.clients import AdapterCluster
from rafthttp.features.cache.handles import Cache
from rafthttp.features.cache.operations import list_keys
from rafthttp.features.cache.records import INTEGER_MAX, KEY_LENGTH_MAX, KEYS_MAX
from rafthttp.raft.errors import EntryTooLargeError

_BATCH: Final = KEYS_MAX // 10
"""So many keys of any length fit into one call."""


def read_all(cache: Cache, keys: Sequence[str], batch: int = _BATCH) -> dict[str, Any]:
    """Return the values of those keys that exist, however many and however large they are."""
    found: dict[str, Any] = {}
    for at in range(0, len(keys), batch):
        try:
            found |= cache.get_many(keys[at : at + batch])
        except EntryTooLargeError:
            if batch == 1:
                raise
            found |= read_all(cache, keys[at : at + batch], max(batch // 8, 1))
    return found


class Chords:
    """The chords of one application. A repeated call changes nothing.

    Args:
        cluster: has the namespace.
        name: of the namespace.
        room_bytes: beyond it, parts are refused.
        ttl: for the keys of a chord that never completes.
    """

    def __init__(
        self, cluster: AdapterCluster, name: str, room_bytes: int, ttl: float | None
    ) -> None:
        self._cache = cluster.for_results.namespace(name, size_max=INTEGER_MAX)
        self._room_bytes = room_bytes
        self._ttl = ttl

    def set_size(self, chord: str, size: int, body: str | bytes | None) -> None:
        """Note how many parts the header has, and the callback."""
        values: dict[str, Any] = {f"{chord}/size": size}
        if body is not None:
            values[f"{chord}/body"] = body
        self._cache.set_many(values, self._ttl)

    def read_body(self, chord: str) -> Any:
        """Return the callback of `set_size`, or None."""
        return self._cache.get(f"{chord}/body")

    def set_shape(self, chord: str, shape: str | bytes) -> None:
        """Note how the results of the parts are nested."""
        self._cache.set(f"{chord}/shape", shape, self._ttl)

    def expect(self, chord: str, task_id: str) -> None:
        """Let a chord wait for one more part."""
        self._cache.internals.append(f"{chord}/added", task_id, b"", self._ttl, INTEGER_MAX)

    def add(self, chord: str, task_id: str, part: str | bytes, *, must_fit: bool = True) -> None:
        """Keep a part, unless that task has returned before.

        Raises:
            EntryTooLargeError: there is no room for it.
        """
        room_bytes = self._room_bytes if must_fit else INTEGER_MAX
        name = shorten_key(str(task_id), KEY_LENGTH_MAX - len(f"{chord}/parts="))
        self._cache.internals.append(f"{chord}/parts", name, part, self._ttl, room_bytes)

    def is_complete(self, chord: str) -> bool:
        """Return whether all parts have returned, and the callback is still to be sent."""
        size, added, parts = keys = [f"{chord}/{one}" for one in ("size", "added", "parts")]
        found = read_all(self._cache, keys)
        return size in found and found.get(parts, 0) >= found[size] + found.get(added, 0)

    def read(self, chord: str) -> tuple[list[str | bytes | None], str | bytes | None]:
        """Return the parts in their order of arrival, with None for expired ones, and the shape."""
        places, members = self._keys_of(f"{chord}/parts")
        found = read_all(self._cache, [*members, f"{chord}/shape"])
        expired = [None] * (len(places) - len(members))
        return [*map(found.get, members), *expired], found.get(f"{chord}/shape")

    def remove(self, chord: str) -> None:
        """Remove all keys of a chord, its size first."""
        keys = [f"{chord}/size", f"{chord}/shape", f"{chord}/body"]
        for name in f"{chord}/parts", f"{chord}/added":
            places, members = self._keys_of(name)
            keys += [*members, *places, name]  # so a repetition finds those that are left
        for at in range(0, len(keys), _BATCH):
            self._cache.delete_many(keys[at : at + _BATCH])

    def _keys_of(self, name: str) -> tuple[list[str], list[str]]:
        places = list_keys(name, int(self._cache.get(name, 0)))
        return places, list(read_all(self._cache, places).values())
