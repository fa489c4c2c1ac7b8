"""The hooks by which PyInstaller bundles this package. It finds them through an entry point."""

from pathlib import Path


def get_hook_dirs() -> list[str]:
    """Return the folder with the hooks, whose file names PyInstaller prescribes."""
    return [str(Path(__file__).parent)]
