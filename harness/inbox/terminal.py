"""The table of the inbox in `rafthttp status`."""

from collections.abc import Iterator
from typing import Any

from rafthttp.features.text import table


def describe(inbox: dict[str, Any]) -> Iterator[str]:
    """Yield the lines for a summary, as JSON has it."""
    return table(["text"], [[text] for text in inbox["listed"]])
