"""constraints.txt fits pyproject.toml, and make installs its versions from pip's index."""

import os
import re
import shutil
import sys
import tomllib
import zipfile

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from packaging.version import Version

from harness.processes.program import Program
from tools.pins import CONSTRAINTS
from tools.pythons import ROOT

SETTINGS = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))
PINS = [line for line in CONSTRAINTS.read_text("utf-8").splitlines() if not line.startswith("#")]


def all_requirements():
    project = SETTINGS["project"]
    groups = [
        project["dependencies"],
        *project["optional-dependencies"].values(),
        *SETTINGS["dependency-groups"].values(),
        SETTINGS["build-system"]["requires"],
        SETTINGS["tool"]["hatch"]["build"]["targets"]["wheel"]["hooks"]["mypyc"]["dependencies"],
    ]
    # The others are tables, which include another group.
    return [Requirement(line) for group in groups for line in group if isinstance(line, str)]


def pinned_version(requirement):
    name = canonicalize_name(requirement.name)
    (pin,) = (pin for pin in PINS if pin.startswith(f"{name}=="))
    return Version(pin.split()[0].removeprefix(f"{name}=="))


def test_each_requirement_has_one_pin_that_fits():
    unfit = [str(each) for each in all_requirements() if pinned_version(each) not in each.specifier]
    assert not unfit, "make pins"


def test_each_lower_bound_but_djangos_is_the_version_that_the_tests_run_with():
    lower = {
        requirement.name
        for requirement in all_requirements()
        for bound in requirement.specifier
        if Version(bound.version) < pinned_version(requirement)
    }
    assert lower == {"django"}, "raise the others in pyproject.toml to their pins"


def test_the_file_has_only_exact_versions_and_names_no_index():
    for pin in PINS:
        assert re.fullmatch(r"[\w-]+==[\w.]+( ; .+)?", pin)
    assert "://" not in CONSTRAINTS.read_text("utf-8")


@pytest.fixture
def make(tmp_path):
    (tmp_path / ".venv/bin").mkdir(parents=True)
    for directory in ("src", "tests"):
        (tmp_path / directory).mkdir()
    for name in ("Makefile", "tests/tiers.mk", "pyproject.toml", "constraints.txt"):
        shutil.copy(ROOT / name, tmp_path / name)

    def run(*arguments):
        environment = {"PATH": os.environ["PATH"]}
        command = ["make", *arguments, f"PYTHON={sys.executable}"]
        return Program.check_output(command, cwd=tmp_path, env=environment, text=True)

    return run


@pytest.mark.parametrize("target", ["run", "test", "verify", "site"])
def test_make_installs_again_after_the_file_has_changed(target, make):
    make("--touch", target)
    assert "--editable" not in make("--dry-run", target)
    assert "--editable" in make("--dry-run", "--what-if=constraints.txt", target)


def test_make_uses_the_pins_unless_they_are_turned_off(make):
    installations = re.findall(r".*pip install.*", make("--dry-run", "test"))
    assert ["--constraint constraints.txt" in line for line in installations] == [True, True]
    assert "--constraint" not in make("--dry-run", "test", "PINS=no")


@pytest.fixture
def indexes(tmp_path):
    """Return the URLs of two indexes, which have version 1 and version 2 of a package."""
    for version in (1, 2):
        (project := tmp_path / f"index-{version}" / "sample").mkdir(parents=True)
        name = f"sample-{version}-py3-none-any.whl"
        (project / "index.html").write_text(f'<a href="{name}">{name}</a>')
        with zipfile.ZipFile(project / name, "w") as wheel:
            info = f"sample-{version}.dist-info"
            metadata = f"Metadata-Version: 2.1\nName: sample\nVersion: {version}\n"
            wheel.writestr(f"{info}/METADATA", metadata)
            wheel.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\n")
            wheel.writestr(f"{info}/RECORD", "")
    return [(tmp_path / f"index-{version}").as_uri() for version in (1, 2)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("file", "variables", "version"),
    [
        ("[global]\nindex-url = {0}", {}, 1),
        ("[install]\nindex-url = {0}\n[global]\nindex-url = {1}", {}, 1),
        ("[install]\nindex-url = {1}", {"PIP_INDEX_URL": "{0}"}, 1),
        ("[global]\nindex-url = {1}", {"UV_DEFAULT_INDEX": "{0}"}, 1),
        ("[global]\nindex-url = {0}\nextra-index-url =\n  {0}\n  {1}", {}, 2),
        ("[global]\nindex-url = {0}", {"PIP_FIND_LINKS": "{0}/sample {1}/sample"}, 2),
        ("[global]\nindex-url = {1}\nno-index = true\nfind-links = {0}/sample", {}, 1),
    ],
    ids=["file", "section", "variable", "uv's variable", "further indexes", "links", "no index"],
)
def test_uv_installs_from_the_index_that_is_set_for_pip(
    file, variables, version, indexes, tmp_path
):
    (tmp_path / "pip.conf").write_text(file.format(*indexes))
    environment = {name: value.format(*indexes) for name, value in variables.items()}
    environment |= {"PIP_CONFIG_FILE": str(tmp_path / "pip.conf"), "HOME": str(tmp_path)}
    target = tmp_path / "installed"
    install = ["pip", "install", "--offline", "--python", sys.executable, "--target", target]
    command = [sys.executable, "-m", "tools.uv", *install, "sample"]
    Program.run(command, cwd=ROOT, env=environment, check=True)
    assert [path.stem for path in target.glob("*.dist-info")] == [f"sample-{version}"]
