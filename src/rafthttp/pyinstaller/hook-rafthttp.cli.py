"""Name the commands, which `cli/table.py` loads by name, for a program that runs them."""

from PyInstaller.utils.hooks import collect_submodules

hiddenimports = collect_submodules("rafthttp.cli")
