"""What the library keeps in the log itself, one folder each (docs/internals/recipes.md)."""

from importlib import import_module
from types import ModuleType

FOLDERS = [f"rafthttp.features.{name}" for name in ("jobs", "locks", "cache", "queues")]
"""All features, in the order in which operators see them. A folder's name is its feature's."""


def load(module: str) -> dict[str, ModuleType]:
    """Import the module with this name from the folder of each feature.

    Importing by name lets a caller load only the part that it needs: `rafthttp status` loads each
    `terminal`, and no server.
    """
    return {folder.rpartition(".")[2]: import_module(f"{folder}.{module}") for folder in FOLDERS}
