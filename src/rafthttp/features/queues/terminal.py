"""The table of queues in `rafthttp status` and `rafthttp queue list`."""

from collections.abc import Iterable, Iterator
from typing import Any, Final

from rafthttp.features.queues.allowances import Usage, are_letters_nearly_full
from rafthttp.features.text import duration_text, size_text, table

_COUNTS: Final = ("waiting", "delayed", "held", "consumers", "done", "failures", "dead")
_FULL_OF_LETTERS: Final = "full of dead letters"
_FULL: Final = {
    "due": "full",
    "delayed": "full of delayed messages",
    "dead": _FULL_OF_LETTERS,
    "all queues": "full by the limit of all queues",
}
"""The words for each `Fullness`."""


def describe(queues: dict[str, Any]) -> Iterator[str]:
    """Yield the lines for a summary, as JSON has it."""
    yield from queue_table(queues["listed"], is_deploying=queues.get("is_deploying", False))
    if len(queues["listed"]) < queues["total"]:
        yield (
            f"These are {len(queues['listed'])} of {queues['total']:,} queues. In all:"
            f" {queues['waiting']:,} waiting, {queues['dead']:,} dead,"
            f" {queues['unserved']:,} without a consumer."
        )
    if warning := _describe_fullness(queues):
        size = _format_size(queues)
        if warning.endswith(_FULL_OF_LETTERS):
            size = f"{size_text(queues['kept_bytes'])} of {size_text(queues['size_bytes_max'])}"
        yield f"All queues together are {warning}: {size}."


def queue_table(queues: Iterable[dict[str, Any]], *, is_deploying: bool = False) -> Iterator[str]:
    """Yield the lines for some `Figures`, as JSON has them. See `QueueSummary.is_deploying`."""
    return table(
        ("queue", *_COUNTS, "oldest", "size", "trouble"),
        [_format_row(figures, is_deploying=is_deploying) for figures in queues],
    )


def _format_row(figures: dict[str, Any], *, is_deploying: bool) -> list[object]:
    troubles = []
    if warning := _describe_fullness(figures):
        troubles.append(warning)
    if figures["waiting"] and not figures["consumers"] and not is_deploying:
        troubles.append("no consumer")
    if figures["dead"] and not warning.endswith(_FULL_OF_LETTERS):
        troubles.append("dead letters")
    trouble_text = "; ".join(troubles) if troubles else None
    age = None if figures["oldest_age"] is None else duration_text(figures["oldest_age"])
    counts = [f"{figures[key]:,}" for key in _COUNTS]
    return [figures["name"], *counts, age, _format_size(figures), trouble_text]


def _read_usage(figures: dict[str, Any]) -> Usage:
    return Usage(figures["size_bytes"], figures.get("delayed_bytes", 0), figures["size_bytes_max"])


def _describe_fullness(figures: dict[str, Any]) -> str:
    if full := figures.get("full"):
        return _FULL[full]
    usage = _read_usage(figures)
    if are_letters_nearly_full(figures.get("kept_bytes", 0), usage.limit):
        return f"nearly {_FULL_OF_LETTERS}"
    if usage.is_nearly_full(is_delayed=False):
        return "nearly full"
    return "nearly full of delayed messages" if usage.is_nearly_full(is_delayed=True) else ""


def _format_size(figures: dict[str, Any]) -> str:
    usage = _read_usage(figures)
    due = size_text(usage.bytes_of(is_delayed=False))
    limit = size_text(usage.limit)
    parts = [f"{due} of {limit}"]
    if usage.delayed_bytes:
        parts = [f"{due} due, {size_text(usage.delayed_bytes)} delayed, of {limit} each"]
    for field, kind in (
        ("revoked_bytes", "revoked"),
        ("reply_bytes", "of replies"),
        ("kept_bytes", "dead"),
    ):
        if figures.get(field):
            parts.append(f"{size_text(figures[field])} {kind}")
    return "; ".join(parts)
