"""The tables of namespaces and of local reads in `rafthttp status`."""

from collections.abc import Iterator
from typing import Any, Final

from rafthttp.features.cache.report import has_limit
from rafthttp.features.text import size_text, table

_COLUMNS: Final = ("cache namespace", "keys", "size", "limit", "hits", "misses", "evictions")
_LOCAL_COLUMNS: Final = ("local reads on", "lease", "reads", "hits", "why")
_LEASE_TEXTS: Final = {True: "held", False: "none", None: "not known"}


def describe(cache: dict[str, Any]) -> Iterator[str]:
    """Yield the lines for a summary, as JSON has it."""
    yield from table(_COLUMNS, [_namespace(one) for one in cache["listed"]])
    if len(cache["listed"]) < cache["total"]:
        shown = f"{len(cache['listed'])} of {cache['total']:,} namespaces"
        size = f"{cache['keys']:,} keys, {size_text(cache['size_bytes'])}"
        yield f"These are {shown}. In all: {size}, {cache['evictions']:,} evictions."
    members = cache.get("local_reads", [])
    yield from table(_LOCAL_COLUMNS, [_local_reads(member) for member in members])


def _local_reads(member: dict[str, Any]) -> list[object]:
    hits = member["hits"]
    reads = None if hits is None else hits + member["misses"]
    return [
        member["id"],
        _LEASE_TEXTS[member["has_lease"]],
        None if reads is None else f"{reads:,}",
        f"{100 * hits // reads} %" if reads else None,
        member["reason"],
    ]


def _namespace(one: dict[str, Any]) -> list[object]:
    limit = one["size_bytes_max"]
    sizes = size_text(one["size_bytes"]), size_text(limit) if has_limit(limit) else None
    counts = [f"{one[key]:,}" for key in ("hits", "misses", "evictions")]
    return [one["name"], f"{one['keys']:,}", *sizes, *counts]
