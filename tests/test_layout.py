"""Test files are named after the modules that they test, and say what they hold."""

from __future__ import annotations

from pathlib import Path

ROOT = Path(__file__).parents[1]
TESTS = ROOT / "tests"


def test_each_test_file_is_named_after_a_module_or_its_package() -> None:
    misnamed: list[Path] = []
    for path in TESTS.glob("*/**/test_*.py"):
        directory = path.parent.relative_to(TESTS)
        package = (ROOT if directory.name == "harness" else ROOT / "src" / "rafthttp") / directory
        if package.is_dir():
            names = tuple(f"test_{one.stem}_" for one in (package, *package.iterdir()))
            if not f"{path.stem}_".startswith(names):
                misnamed.append(path)
    assert not misnamed, "name them test_MODULE.py or test_MODULE_TOPIC.py"


def test_each_test_file_begins_with_a_docstring() -> None:
    assert [one for one in TESTS.rglob("*.py") if not one.read_bytes().startswith(b'"""')] == []
