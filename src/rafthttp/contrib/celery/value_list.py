"""`ValueList`: the result of the back end's `mget`."""

from __future__ import annotations

from collections.abc import ItemsView, Iterable, KeysView, ValuesView
from typing import Any

from rafthttp.deprecation import deprecated


class ValueList(list[Any]):
    """A value or None for each key, as Redis returns them.

    Programs of release 0.6 expect a dict of the keys that exist, so access by key works, too.
    """

    def __init__(self, keys: Iterable[str], values_by_key: dict[str, Any]) -> None:
        super().__init__(map(values_by_key.get, keys))
        self._values_by_key = values_by_key

    def _use_as_dict(self) -> dict[str, Any]:
        deprecated("the result of mget as a dict", "use zip(keys, backend.mget(keys))")
        return self._values_by_key

    def __getitem__(self, index: Any) -> Any:
        if isinstance(index, str):
            return self._use_as_dict()[index]
        return super().__getitem__(index)

    def __contains__(self, item: object) -> bool:
        if isinstance(item, str):  # values are bytes
            return item in self._use_as_dict()
        return super().__contains__(item)

    def get(self, key: str, default: Any = None) -> Any:
        """Return the value of a key, or `default`. This is deprecated."""
        return self._use_as_dict().get(key, default)

    def keys(self) -> KeysView[str]:
        """Return the keys that exist. This is deprecated."""
        return self._use_as_dict().keys()

    def values(self) -> ValuesView[Any]:
        """Return the values that exist. This is deprecated."""
        return self._use_as_dict().values()

    def items(self) -> ItemsView[str, Any]:
        """Return the keys that exist with their values. This is deprecated."""
        return self._use_as_dict().items()
