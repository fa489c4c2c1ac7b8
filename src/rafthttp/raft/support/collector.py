"""Keep the garbage collector from running while a thread makes many objects and frees them again.

Such objects would start full collections, each of which stops the process for longer than a leader
may be silent. Once they are freed they count for nothing, so no collection has to be made up for.
"""

from __future__ import annotations

import gc
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

_RAISED: Final = 10_000_019
"""Not 0: an application that saves this threshold and restores it later must still collect."""

_thresholds: Final[list[int]] = []
"""The application's first threshold, while it is replaced."""


@contextmanager
def without_collections() -> Iterator[None]:
    """Run a block that waits for nothing. The first of several such blocks to end ends them all.

    It changes a threshold, because other code saves and restores the state of `gc.disable`.
    """
    if 0 < (threshold := gc.get_threshold()[0]) < _RAISED:
        _thresholds[:] = [threshold]
        gc.set_threshold(_RAISED)
    try:
        yield
    finally:
        _resume()


def _resume() -> None:
    with suppress(IndexError):  # nothing is replaced
        threshold = _thresholds.pop()
        if gc.get_threshold()[0] == _RAISED:  # or else the application has set another meanwhile
            gc.set_threshold(threshold)


os.register_at_fork(after_in_child=_resume)
