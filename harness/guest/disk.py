"""Write the guest's disk: Debian, the repository, and all that the guides would download.

Packages are installed and byte-compiled here, because the guest is much slower.
"""

import shutil
import sys
import tomllib
from collections.abc import Callable
from pathlib import Path

from harness.guest.system import install_python, install_system, run
from harness.pages.markdown import ROOT
from tools.pins import pip_options
from tools.pythons import VERSION

_APPLICATION_PACKAGES = ("celery", "django", "fastapi", "gunicorn")
_PYTHON_PREFIX = f"opt/python{VERSION}"  # where the guide for systemd installs it
_FILES = {
    "etc/hostname": "guest\n",
    "etc/hosts": "127.0.0.1 localhost guest\n",
    "etc/resolv.conf": "",
    # Without an id, systemd takes this for the first boot, and enables all units.
    "etc/machine-id": f"{1:032}\n",
    "etc/systemd/system/guest-shell.service": (
        "[Service]\nExecStart=/bin/bash /repository/harness/guest/shell.sh\n"
    ),
}
_PIP_CONFIGURATION = "[global]\nno-index = yes\nfind-links = /wheels\n"


def write_disk(
    directory: Path, installation: str, add_files: Callable[[Path], None] | None = None
) -> None:
    """Write the files `disk` and `kernel` into a directory.

    The disk has `/repository`. For Docker, it has a base image as `/python.tar`, and the files of
    `raft-http[celery]` for that image in `/image/packages`.

    Args:
        directory: an empty one.
        installation: the guide's commands that create /opt/rafthttp.
        add_files: gets the root of the guest's tree, before that becomes the disk.
    """
    archives = install_system()
    wheels = directory / "wheels"
    system = directory / "system"
    python = directory / "python"
    _download_wheels(wheels)
    for root in (system, python):
        root.mkdir()
        run("tar", "-C", root, "--numeric-owner", "-xf", archives / f"{root.name}.tar")
        shutil.copytree(install_python(), root / _PYTHON_PREFIX, symlinks=True)
        shutil.copytree(wheels, root / "wheels")
        (root / "etc/pip.conf").write_text(_PIP_CONFIGURATION)

    _copy_repository(system / "repository")
    _run_inside(system, f"cd /repository\n{installation}")
    _run_inside(system, f"/opt/rafthttp/bin/pip install {' '.join(_APPLICATION_PACKAGES)}")

    _run_inside(python, f"/{_PYTHON_PREFIX}/bin/python3 -m venv /usr/local")
    run("tar", "-C", python, "-cf", system / "python.tar", ".")
    shutil.copytree(system / "repository", python / "repository")
    _run_inside(python, "/usr/local/bin/pip install --root /image/packages '/repository[celery]'")
    (python / "image").rename(system / "image")

    for path, text in _FILES.items():
        (system / path).write_text(text)
    for enabled_unit in list(system.glob("etc/systemd/system/*.target.wants/*")):
        enabled_unit.unlink()
    if add_files is not None:
        add_files(system)
    (kernel,) = system.glob("boot/vmlinuz-*")
    shutil.copy(kernel, directory / "kernel")
    run("mkfs.ext4", "-q", "-d", system, directory / "disk", "12G")


def _download_wheels(wheels: Path) -> None:
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))
    extras = settings["project"]["optional-dependencies"]
    run(
        *(sys.executable, "-m", "pip", "download", "--dest", wheels),
        *pip_options(),
        *("--only-binary", ":all:"),
        *settings["build-system"]["requires"],
        *settings["project"]["dependencies"],
        *extras["server"],
        *extras["speed"],
        *_APPLICATION_PACKAGES,
    )


def _copy_repository(target: Path) -> None:
    for name in run("git", "ls-files", "-z").split("\0"):
        if (ROOT / name).is_file():
            (target / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, target / name)


def _run_inside(root: Path, script: str) -> None:
    run("env", "-i", "PATH=/usr/sbin:/usr/bin", "chroot", root, "bash", "-ec", script)
