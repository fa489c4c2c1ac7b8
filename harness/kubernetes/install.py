"""Install what the cluster needs into build/kubernetes: `python -m harness.kubernetes.install`.

The programs and the libraries stay for later runs. The releases in the images are renewed.
"""

import os
import shutil
import sys
import tomllib
from pathlib import Path

from harness.kubernetes.images import (
    PREVIOUS_RELEASE,
    PYTHON,
    PYTHON_MOUNT,
    RELEASE_MOUNT,
    TODAYS_RELEASE,
)
from harness.kubernetes.places import MEMORY, PROGRAMS
from harness.pages.markdown import ROOT
from harness.processes.program import Program
from harness.releases.library import PREVIOUS, build
from tools.helm import HELM_PACKAGE
from tools.pins import pip_options
from tools.pythons import install_from_conda_forge

_CONTROL_PLANE = ("kubernetes-server=1.34", "kubernetes-client=1.34", "etcd", HELM_PACKAGE)
_PYTHON_VERSION = "3.15"  # as in deploy/kubernetes/Dockerfile
_EXTRAS = ("server", "speed", "celery", "django")
_SOURCES_BY_TOOL = {
    "micromamba": "conda-forge",
    "unshare": "util-linux",
    "nsenter": "util-linux",
    "setpriv": "util-linux",
    "ip": "iproute2",
    "git": "git",
}
_COMMAND = """#!{python}
import sys

from rafthttp.cli import main

sys.exit(main())
"""


def list_missing_requirements() -> list[str]:
    """Return what this machine lacks to run the cluster."""
    if sys.platform != "linux":
        return ["Linux"]
    missing = [
        f"`{tool}` on PATH (from {source})"
        for tool, source in _SOURCES_BY_TOOL.items()
        if not shutil.which(tool)
    ]
    if os.geteuid() != 0:
        missing.append("root, to create namespaces")
    if not Path("/bin").is_symlink():
        missing.append("a system whose /bin and /lib are links into /usr")
    missing.extend(
        f"{directory} to be outside {MEMORY}, which the cluster's mount hides"
        for directory in (ROOT, Path(sys.prefix), Path(sys.base_prefix))
        if directory.resolve().is_relative_to(MEMORY)
    )
    return missing


def _run(*command: str | Path) -> None:
    if Program.run(command, cwd=ROOT).returncode != 0:
        sys.exit(f"`make test-kubernetes` cannot go on: {' '.join(map(str, command))} has failed")


def _install_once(prefix: Path, *packages: str) -> None:
    stamp = prefix / "packages.txt"
    if stamp.exists() and stamp.read_text() == " ".join(packages):
        return
    if not install_from_conda_forge(prefix, *packages):
        sys.exit(f"`make test-kubernetes` needs {', '.join(packages)} from conda-forge")
    stamp.write_text(" ".join(packages))


def _install_libraries() -> None:
    """Give the images' Python all but the package itself, which each image mounts."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]
    extras = [name for extra in _EXTRAS for name in project["optional-dependencies"][extra]]
    python = PYTHON / "bin/python"
    _run(
        *(python, "-I", "-m", "pip", "install", "--quiet", "--root-user-action=ignore"),
        *(*pip_options(), *project["dependencies"], *extras),
    )
    site_packages = PYTHON / f"lib/python{_PYTHON_VERSION}/site-packages"
    (site_packages / "release.pth").write_text(f"{RELEASE_MOUNT}\n")
    command = PYTHON / "bin/rafthttp"
    command.write_text(_COMMAND.format(python=python))
    command.chmod(0o755)
    relocate_scripts(PYTHON, PYTHON_MOUNT)


def relocate_scripts(prefix: Path, new_prefix: str) -> None:
    """Let the scripts of a Python, such as `celery`, find its interpreter under another path."""
    interpreter = os.fsencode(f"{prefix}/bin/python")
    new_interpreter = os.fsencode(f"{new_prefix}/bin/python")
    for program in (prefix / "bin").iterdir():
        content = program.read_bytes()
        if content.startswith(b"#!") and interpreter in content:
            mode = program.stat().st_mode
            program.unlink()  # it may be a hard link into micromamba's cache
            program.write_bytes(content.replace(interpreter, new_interpreter))
            program.chmod(mode)


def _install_releases() -> None:
    for release in (PREVIOUS_RELEASE, TODAYS_RELEASE):
        shutil.rmtree(release, ignore_errors=True)
    shutil.copytree(build(PREVIOUS).source, PREVIOUS_RELEASE)
    _run(
        *(sys.executable, "-m", "pip", "install", "--quiet", "--root-user-action=ignore"),
        *("--no-deps", "--no-build-isolation", "--no-compile", "--target", TODAYS_RELEASE, ROOT),
    )
    # A container cannot store bytecode, and would compile the package at each start.
    _run(PYTHON / "bin/python", "-I", "-m", "compileall", "-q", PREVIOUS_RELEASE, TODAYS_RELEASE)


def main() -> None:
    """Install everything, or exit with the names of what is missing."""
    if missing := list_missing_requirements():
        sys.exit(f"`make test-kubernetes` needs {'; and '.join(missing)}")
    os.umask(0o022)  # containers read these files as other users
    _install_once(PROGRAMS.parent, *_CONTROL_PLANE)
    _install_once(PYTHON, f"python={_PYTHON_VERSION}", "pip")
    _install_libraries()
    _install_releases()


if __name__ == "__main__":
    main()
