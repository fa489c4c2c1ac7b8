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
        yield f"All queues together are nearly full: {_format_size(queues)}."


def queue_table(queues: Iterable[dict[str, Any]]) -> Iterator[str]:
    """Yield the lines for some `Figures`, as JSON has them."""
    return table(
        ("queue", *_COUNTS, "oldest", "size", "trouble"),
        [_format_row(figures) for figures in queues],
    )


def _format_row(figures: dict[str, Any]) -> list[object]:
    troubles = []
    if _is_nearly_full(figures):
        troubles.append("nearly full")
    if figures["waiting"] and not figures["consumers"]:
        troubles.append("no consumer")
    if figures["dead"]:
        troubles.append("dead letters")
    trouble_text = "; ".join(troubles) if troubles else None
    age = None if figures["oldest_age"] is None else duration_text(figures["oldest_age"])
    counts = [f"{figures[key]:,}" for key in _COUNTS]
    return [figures["name"], *counts, age, _format_size(figures), trouble_text]


def _is_nearly_full(figures: dict[str, Any]) -> bool:
    return bool(figures["size_bytes"] >= NEARLY_FULL * figures["size_bytes_max"])


def _format_size(figures: dict[str, Any]) -> str:
    return f"{size_text(figures['size_bytes'])} of {size_text(figures['size_bytes_max'])}"
