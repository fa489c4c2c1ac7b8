"""The tests are compiled before their libraries are installed, and that hides no warning."""

import sys

import pytest

from harness.processes.program import Program
from tools import precompile

FILES = {
    "src/good.py": "import not_installed",
    "src/bad_escape.py": r"'\d'",
    "tests/test_good.py": "open('ran', 'w').close(); import not_installed",
    "tests/test_always_true.py": "assert (False, 'a tuple')",
    "tests/test_bad_syntax.py": "assert",
}


@pytest.mark.slow
@pytest.mark.varying
def test_only_files_without_a_warning_get_bytecode_and_none_runs(tmp_path, monkeypatch):
    for name, text in FILES.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    monkeypatch.delenv("PYTHONDONTWRITEBYTECODE", raising=False)
    monkeypatch.delenv("PYTHONPYCACHEPREFIX", raising=False)
    Program.run([sys.executable, precompile.__file__], cwd=tmp_path, check=True)
    tag = sys.implementation.cache_tag
    assert {path.name for path in tmp_path.rglob("*.pyc")} == {
        f"good.{tag}.pyc",
        f"test_good.{tag}-pytest-{pytest.__version__}.pyc",
    }
    assert not (tmp_path / "ran").exists()
