"""The fixtures of the checks that run on Windows."""

import os

import pytest

from harness.systems.windows import Laptop


@pytest.fixture
def laptop(tmp_path, monkeypatch):
    """Give the test and its programs a home, a project and temporary files of their own."""
    for name in [name for name in os.environ if name.startswith(("RAFTHTTP_", "XDG_"))]:
        monkeypatch.delenv(name)
    for variables in (("USERPROFILE", "HOME"), ("TEMP", "TMP", "TMPDIR")):
        folder = tmp_path / variables[0].lower()
        folder.mkdir()
        for variable in variables:
            monkeypatch.setenv(variable, str(folder))
    project = tmp_path / "my project"
    project.mkdir()
    laptop = Laptop(project)
    yield laptop
    laptop.close()
