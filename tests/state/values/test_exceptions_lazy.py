"""A caller catches an exception that it has imported lazily, and imports nothing else for it."""

import sys

import pytest

from rafthttp import CommandError
from rafthttp.state.values.exceptions import blank

WAYS = {
    "lazy from PACKAGE.errors import SoldOut": "SoldOut",
    "lazy from PACKAGE import SoldOut": "SoldOut",
    "lazy from PACKAGE import errors": "errors.SoldOut",
    "lazy import PACKAGE": "PACKAGE.SoldOut",
    "lazy from PACKAGE_api import SoldOut": "SoldOut",
}


@pytest.fixture
def package(tmp_path, monkeypatch):
    """The name of a package that is not imported. No other test has a lazy import of it."""
    name = f"lazy_errors_{tmp_path.name}"
    (tmp_path / name).mkdir()
    (tmp_path / name / "__init__.py").write_text("lazy from .errors import SoldOut")
    (tmp_path / name / "errors.py").write_text("class SoldOut(Exception): ...")
    (tmp_path / f"{name}_api.py").write_text(f"from {name}.errors import SoldOut")
    monkeypatch.syspath_prepend(tmp_path)
    return name


@pytest.mark.parametrize("statement", WAYS)
def test_an_exception_has_the_class_that_a_lazy_import_names(package, statement):
    caller = {"__name__": "caller"}
    source = f"{statement}\ndef find_class(): return {WAYS[statement]}"
    exec(source.replace("PACKAGE", package), caller)
    assert package not in sys.modules

    error = blank(f"{package}.errors:SoldOut", ["a1"])

    assert type(error) is caller["find_class"]()


def test_a_module_that_only_the_peer_names_is_not_imported(package):
    assert type(blank(f"{package}.errors:SoldOut", ["a1"])) is CommandError
    assert package not in sys.modules
