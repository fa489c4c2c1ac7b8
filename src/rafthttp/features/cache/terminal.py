"""The table of namespaces in `rafthttp status`."""

from collections.abc import Iterator
from typing import Any, Final

from rafthttp.features.text import size_text, table

_COLUMNS: Final = ("cache namespace", "keys", "size", "limit", "hits", "misses", "evictions")


def describe(cache: dict[str, Any]) -> Iterator[str]:
    """Yield the lines for a summary, as JSON has it."""
    yield from table(_COLUMNS, [_namespace(one) for one in cache["listed"]])
    if len(cache["listed"]) < cache["total"]:
        shown = f"{len(cache['listed'])} of {cache['total']:,} namespaces"
        size = f"{cache['keys']:,} keys, {size_text(cache['size_bytes'])}"
        yield f"These are {shown}. In all: {size}, {cache['evictions']:,} evictions."


def _namespace(one: dict[str, Any]) -> list[object]:
    limit = one["size_bytes_max"]
    sizes = size_text(one["size_bytes"]), None if limit is None else size_text(limit)
    counts = [f"{one[key]:,}" for key in ("hits", "misses", "evictions")]
    return [one["name"], f"{one['keys']:,}", *sizes, *counts]
