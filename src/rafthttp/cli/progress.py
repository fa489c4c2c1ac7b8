"""A progress bar for commands that must work without the packages of `raft-http[server]`."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Generator
from contextlib import contextmanager
from typing import Final

from rafthttp.cli.output import size_text

_WIDTH: Final = 24
_DRAW_SECONDS: Final = 0.1
_CLEAR_LINE: Final = "\r\x1b[K"


@contextmanager
def progress_bar(label: str) -> Generator[Callable[[int, int], None]]:
    """Yield a function that takes the bytes done and in total. It draws only on a terminal."""
    began, drawn = time.monotonic(), 0.0

    def draw(text: str) -> None:
        if sys.stderr.isatty():
            sys.stderr.write(_CLEAR_LINE + text)
            sys.stderr.flush()

    def advance(done: int, total: int) -> None:
        nonlocal drawn
        now = time.monotonic()
        if now - drawn >= _DRAW_SECONDS or done == total:
            drawn, bar = now, "#" * (_WIDTH * done // total)
            left = (now - began) * (total - done) / done
            share = f"{done / total:4.0%} of {size_text(total)}"
            draw(f"{label} [{bar:-<{_WIDTH}}] {share}, {left:.0f} s left")

    draw(f"{label} ...")
    try:
        yield advance
    finally:
        draw("")
