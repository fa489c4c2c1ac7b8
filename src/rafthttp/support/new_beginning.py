"""The advice how to begin anew. It ends a refusal, so that all harmless advice comes first."""

from __future__ import annotations

from pathlib import Path
from typing import Final

_OPENING: Final = ". To begin anew in development, stop the program and "


def end_with_new_beginning(refusal: str, data_dir: Path) -> str:
    """Return the refusal of a sole member, followed by how to begin anew."""
    if _holds_project_or_home(data_dir):
        step = "give it a new, empty data directory. It then has none of its data"
    else:
        step = f"remove the directory {data_dir}. This deletes all data"
    return f"{refusal}{_OPENING}{step}"


def add_advice(refusal: str, advice: str) -> str:
    """Add a sentence to a refusal, before any advice to begin anew."""
    cause, opening, step = refusal.partition(_OPENING)
    return f"{cause}. {advice}{opening}{step}"


def _holds_project_or_home(directory: Path) -> bool:
    try:
        places = (Path.cwd(), Path.home().resolve())
    except (OSError, RuntimeError):  # one of them is unknown
        return True
    return any(place.is_relative_to(directory.resolve()) for place in places)
