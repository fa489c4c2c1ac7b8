"""Name the log lines that programs may rely on (docs/reference/metrics-and-logs.md)."""

from __future__ import annotations


def event(name: str, /, **values: object) -> dict[str, object]:
    """Return the `extra` of a log record, which gives it the attributes `event` and `values`."""
    return {"event": name, "values": values}
