"""What the library keeps in the log itself. Each feature is one folder; see CONTRIBUTING.md."""

from importlib import import_module
from types import ModuleType

FOLDERS = [f"rafthttp.features.{name}" for name in ("jobs", "locks", "cache", "queues")]
"""All features, in the order in which operators see them. A folder's name is its feature's."""


def load(module: str) -> dict[str, ModuleType]:
    """Import this module of each folder. So the command line, for one, loads no server."""
    return {folder.rpartition(".")[2]: import_module(f"{folder}.{module}") for folder in FOLDERS}
