"""constraints.txt fits pyproject.toml, and the checks install the versions that it pins."""

import os
import re
import shutil
import sys
import zipfile
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from harness.processes.program import Program
from tools import install, oldest, pins
from tools.pythons import ROOT, SUPPORTED


def unpinned(requirements, pinned, python, platform):
    """Return the requirements that do not have exactly one pin, or whose pin does not fit."""
    machine = {
        "python_version": python,
        "python_full_version": f"{python}.9",
        "sys_platform": platform,
    }

    def applying(lines):
        for requirement in map(Requirement, lines):
            if requirement.marker is None or requirement.marker.evaluate(machine):
                yield canonicalize_name(requirement.name), requirement.specifier

    versions = {}
    for name, (pin,) in applying(pinned):
        versions.setdefault(name, []).append(pin.version)
    return [
        f"{name}{admitted}"
        for name, admitted in applying(requirements)
        if [version in admitted for version in versions.get(name, [])] != [True]
    ]


@pytest.mark.parametrize("platform", ["linux", "darwin"])
@pytest.mark.parametrize("python", SUPPORTED)
def test_each_requirement_has_one_pin_that_fits(python, platform):
    assert not unpinned(pins.all_requirements(), pins.read_pins(), python, platform), "make pins"


def test_the_oldest_pins_are_the_declared_lower_bounds():
    bounds = oldest.pins(oldest.declared())
    assert not unpinned(bounds, pins.read_oldest_pins(), SUPPORTED[0], "linux"), "make pins"


def test_the_file_has_only_exact_versions_and_names_no_index():
    for pin in (*pins.read_pins(), *pins.read_oldest_pins()):
        assert re.fullmatch(r"[\w-]+==[\w.]+( ; .+)?", pin)
    assert "://" not in pins.CONSTRAINTS.read_text("utf-8")


@pytest.mark.parametrize("target", ["run", "test", "test-oldest", "verify", "site"])
def test_make_installs_again_after_the_file_has_changed(target, tmp_path):
    for directory in (".venv", ".venv-oldest", "tools", "src", "tests"):
        (tmp_path / directory).mkdir(parents=True)
    for name in (
        "Makefile",
        "tests/tiers.mk",
        "pyproject.toml",
        "constraints.txt",
        "tools/oldest.py",
    ):
        shutil.copy(ROOT / name, tmp_path / name)

    def make(*options):
        environment = {"PATH": os.environ["PATH"]}
        command = ["make", *options, target]
        return Program.check_output(command, cwd=tmp_path, env=environment, text=True)

    make("--touch")
    assert "--editable" not in make("--dry-run")
    assert "--editable" in make("--dry-run", "--what-if=constraints.txt")


@pytest.fixture
def install_sample(tmp_path, monkeypatch):
    """Offer pip the versions 1 and 2 of a package. Return a function that installs it."""
    for version in (1, 2):
        with zipfile.ZipFile(tmp_path / f"sample-{version}-py3-none-any.whl", "w") as wheel:
            info = f"sample-{version}.dist-info"
            metadata = f"Metadata-Version: 2.1\nName: sample\nVersion: {version}\n"
            wheel.writestr(f"{info}/METADATA", metadata)
            wheel.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\n")
            wheel.writestr(f"{info}/RECORD", "")
    monkeypatch.setenv("PIP_NO_INDEX", "1")
    monkeypatch.setenv("PIP_FIND_LINKS", tmp_path.as_uri())
    monkeypatch.delenv("PINS", raising=False)
    monkeypatch.setattr(pins, "CONSTRAINTS", tmp_path / "the constraints.txt")

    def install_with(pin):
        pins.CONSTRAINTS.write_text(pin)
        target = tmp_path / "installed"
        install.install(Path(sys.prefix), [f"--target={target}", "sample"])
        return [path.stem for path in target.glob("*.dist-info")]

    return install_with


@pytest.mark.slow
def test_the_pinned_version_is_installed_though_a_newer_one_exists(install_sample):
    assert install_sample("sample==1") == ["sample-1"]


@pytest.mark.slow
def test_a_missing_version_is_reported_with_a_way_to_go_on(install_sample, monkeypatch):
    with pytest.raises(SystemExit, match="`PINS=no make test`"):
        install_sample("sample==3")
    monkeypatch.setenv("PINS", "no")
    assert install_sample("sample==3") == ["sample-2"]
