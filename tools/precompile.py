"""Store the bytecode of the project and its tests, so that not each worker of pytest compiles it.

This needs only pytest, and runs none of the files. So the Makefile calls it while pip installs
what they import. The arguments go to pytest, and choose the tests.

A file with an error or a warning gets no bytecode, and the run of the tests reports it.
"""

from __future__ import annotations

import compileall
import importlib.util
import os
import sys
from contextlib import suppress
from pathlib import Path

import pytest


class _Compiler:
    """A plugin of pytest that compiles the files instead of collecting their tests."""

    def pytest_collect_file(self, file_path: Path) -> None:
        """Give a test file to pytest's importer, which rewrites its assertions and stores it."""
        if file_path.suffix != ".py":
            return
        spec = sys.meta_path[0].find_spec(file_path.stem, [str(file_path.parent)])
        if spec is not None and spec.loader is not None:
            module = importlib.util.module_from_spec(spec)
            vars(module)["__builtins__"] = {}  # it ends at the import that pytest has put first
            with suppress(ImportError, SyntaxError, Warning):
                spec.loader.exec_module(module)

    def pytest_make_collect_report(
        self, collector: pytest.Collector
    ) -> pytest.CollectReport | None:
        """Keep pytest from importing a test file."""
        if isinstance(collector, pytest.Module):
            return pytest.CollectReport(collector.nodeid, "passed", None, [])
        return None

    def pytest_collection_finish(self) -> None:
        """Compile the other files."""
        for directory in ("src", "harness"):
            compileall.compile_dir(directory, quiet=2)


if __name__ == "__main__":
    # The project's settings name plugins that are not installed yet.
    os.environ["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
    options = ["-c", os.devnull, "--rootdir=.", "--noconftest", "-p", "no:cacheprovider"]
    pytest.main([*options, "-qq", "-W", "error", *sys.argv[1:], "tests"], plugins=[_Compiler()])
