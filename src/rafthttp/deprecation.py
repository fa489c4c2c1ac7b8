"""Tell a program of the first release what to write today."""

from __future__ import annotations

import inspect
import warnings


def deprecated(old: str, advice: str) -> None:
    """Warn at the innermost line that is the user's: Python shows such warnings only there."""
    frame, level = inspect.currentframe(), 1
    while frame is not None and frame.f_back is not None:
        package = str(frame.f_globals.get("__name__")).partition(".")[0]
        if package not in ("rafthttp", "importlib", "typing", "abc", "dataclasses", "asyncio"):
            break
        # `warnings` does not count the frames of the import system.
        level += "importlib._bootstrap" not in frame.f_code.co_filename
        frame = frame.f_back
    warnings.warn(f"{old} is deprecated: {advice}", DeprecationWarning, stacklevel=level)
