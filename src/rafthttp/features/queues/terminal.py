"""The table of queues in `rafthttp status` and `rafthttp queue list`."""

from collections.abc import Iterable, Iterator
from typing import Any, Final

from rafthttp.features.queues.report import NEARLY_FULL
from rafthttp.features.text import duration_text, size_text, table

_COUNTS: Final = ("waiting", "delayed", "held", "consumers", "done", "failures", "dead")


def describe(queues: dict[str, Any]) -> Iterator[str]:
    """Yield the lines for a summary, as JSON has it."""
    yield from queue_table(queues["listed"])
    if len(queues["listed"]) < queues["total"]:
        yield (
            f"These are {len(queues['listed'])} of {queues['total']:,} queues. In all:"
            f" {queues['waiting']:,} waiting, {queues['dead']:,} dead,"
            f" {queues['unserved']:,} without a consumer."
        )
    if _is_nearly_full(queues):
        yield f"All queues together are nearly full: {_size(queues)}."


def queue_table(queues: Iterable[dict[str, Any]]) -> Iterator[str]:
    """Yield the lines for some `Figures`, as JSON has them."""
    return table(("queue", *_COUNTS, "oldest", "size", "trouble"), [_row(one) for one in queues])


def _row(one: dict[str, Any]) -> list[object]:
    trouble: tuple[Any, ...] = (
        _is_nearly_full(one) and "nearly full",
        one["waiting"] and not one["consumers"] and "no consumer",
        one["dead"] and "dead letters",
    )
    age = None if one["oldest_age"] is None else duration_text(one["oldest_age"])
    counts = [f"{one[key]:,}" for key in _COUNTS]
    return [one["name"], *counts, age, _size(one), "; ".join(filter(None, trouble)) or None]


def _is_nearly_full(one: dict[str, Any]) -> bool:
    return bool(one["size_bytes"] >= NEARLY_FULL * one["size_bytes_max"])


def _size(one: dict[str, Any]) -> str:
    return f"{size_text(one['size_bytes'])} of {size_text(one['size_bytes_max'])}"
