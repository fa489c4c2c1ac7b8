"""The page on installing: its extras, and its commands in a new environment."""

import os
import re
import sys
import tomllib
from pathlib import Path

import pytest

from harness.pages import ROOT, Terminal, block
from rafthttp.version import VERSION

PAGE = "docs/start/install.md"


def test_the_table_has_every_extra_with_its_requirements():
    project = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]
    rows = re.findall(r"(?m)^\| `(\w+)` \|.*\| `(.*)` \|$", (ROOT / PAGE).read_text("utf-8"))
    assert {extra: cell.split("`, `") for extra, cell in rows} == {
        extra: [requirement.partition(";")[0] for requirement in requirements]
        for extra, requirements in project["optional-dependencies"].items()
    }


def test_the_pin_names_the_wheel_that_pip_has_built(tmp_path):
    (tmp_path / "vendor").mkdir()
    (tmp_path / "vendor/raft_http-7.0.0-py3-none-any.whl").touch()
    _, pin, _ = block(PAGE, "pip wheel").splitlines()
    with Terminal(tmp_path) as terminal:
        terminal.run(pin)
    requirement = (tmp_path / "requirements.txt").read_text()
    assert requirement == "./vendor/raft_http-7.0.0-py3-none-any.whl[server]\n"


@pytest.mark.wide
@pytest.mark.timeout(600)  # it installs packages
def test_the_package_installs_from_a_clone_and_from_the_pinned_wheel(tmp_path):
    with Terminal(tmp_path) as terminal:
        terminal.clone("~/raft-http")
        assert VERSION in terminal.run(block(PAGE, "-m venv"))
        terminal.run("$ .venv/bin/pip uninstall --yes raft-http")
        terminal.run(block(PAGE, "pip wheel"))
        installed = terminal.run("$ .venv/bin/pip freeze")
    assert f"/vendor/raft_http-{VERSION}-" in installed
    assert "starlette==" in installed


@pytest.mark.wide
@pytest.mark.timeout(600)  # it installs packages
def test_the_readme_installs_all_that_its_example_imports(tmp_path):
    (tmp_path / "seats.py").write_text(block("README.md", "class Seats"))
    with Terminal(tmp_path) as terminal:
        terminal.clone(".")
        # As Debian's pip does, refuse to install outside a virtual environment.
        terminal.environment.update(PATH=os.defpath, PIP_REQUIRE_VIRTUALENV="1")
        commands = block("README.md", "$ pip install")
        terminal.run(re.sub(r"\$ python3\S*", f"$ {sys.executable}", commands))
        assert "/seats" in terminal.run("$ python -c 'import seats; print(seats.app.routes)'")


@pytest.mark.wide
@pytest.mark.timeout(600)  # it installs packages
def test_the_upgrade_installs_into_a_new_environment(tmp_path):
    with Terminal(tmp_path) as terminal:
        terminal.clone("~/raft-http")
        terminal.run(block("docs/upgrade.md", "-m venv"))
        assert VERSION in terminal.run("$ ~/venv-3.15/bin/rafthttp --version")


@pytest.mark.slow
def test_the_guide_for_systemd_has_options_of_uv_and_links_to_its_python(tmp_path):
    """The download itself needs GitHub. uv adds a link without the patch number to each build."""
    *_, install, link = block("docs/deploy/systemd.md", "uv python install").splitlines()
    for build in ("cpython-3.15.1-linux-x86_64-gnu", "cpython-3.15-linux-x86_64-gnu"):
        (tmp_path / "uv/python" / build).mkdir(parents=True)
    (tmp_path / "uv/bin").symlink_to(Path(sys.executable).parent)
    with Terminal(tmp_path, {"/opt/": f"{tmp_path}/"}) as terminal:
        terminal.run(f"{install} --help")
        terminal.run(link)
    assert (tmp_path / "python3.15").readlink().name == "cpython-3.15-linux-x86_64-gnu"
