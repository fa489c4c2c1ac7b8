"""Install Debian's packages and a newer Python into `build`, where later runs find them."""

import hashlib
import os
import platform
import shlex
import shutil
from pathlib import Path
from tempfile import TemporaryDirectory

from harness.pages.markdown import ROOT
from harness.processes.program import Program
from tools.pythons import VERSION, install_from_conda_forge

_SUITE = "trixie"
_PACKAGES = (
    "systemd-sysv udev dbus kmod linux-image-cloud-amd64 tiny-initramfs docker.io docker-cli"
    " docker-buildx docker-compose nginx curl iproute2 procps sudo"
)
_PACKAGES_BY_TOOL = {
    "mmdebstrap": "mmdebstrap",
    "qemu-system-x86_64": "qemu-system-x86",
    "mkfs.ext4": "e2fsprogs",
    "git": "git",
}


def run(*command: str | Path) -> str:
    """Run a command in the repository, and return its output."""
    return Program.check_output(command, cwd=ROOT, text=True)


def list_missing_requirements() -> list[str]:
    """Return what this machine lacks to build and run the guest."""
    missing = []
    if platform.machine() != "x86_64" or _find_mirror() is None:
        missing.append("Debian on x86-64, after `apt-get update`")
    if os.geteuid() != 0:
        missing.append("root, to install the guest's packages")
    packages = [package for tool, package in _PACKAGES_BY_TOOL.items() if not shutil.which(tool)]
    if not shutil.which("micromamba"):
        missing.append(f"micromamba, to get Python {VERSION} from conda-forge")
    if packages:
        missing.append(f"`apt-get install --no-install-recommends {' '.join(packages)}`")
    return missing


def _find_mirror() -> str | None:
    """Return the address from which this machine gets Debian's packages."""
    if shutil.which("apt-get") is None:
        return None
    mirrors = run("apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian").split()
    return mirrors[0] if mirrors else None


def install_python() -> Path:
    """Return the directory of a Python that is newer than Debian's, and works at any path."""
    prefix = ROOT / f"build/guest/python-{VERSION}"
    is_complete = prefix / "complete"
    if not is_complete.exists():
        if not install_from_conda_forge(prefix, f"python={VERSION}"):
            raise RuntimeError(f"the guest needs Python {VERSION} from conda-forge")
        is_complete.touch()
    return prefix


def install_system() -> Path:
    """Return a directory with the guest's `system.tar`, and a `python.tar` with a bare Debian."""
    digest = hashlib.sha256(_PACKAGES.encode()).hexdigest()[:8]
    archives = ROOT / f"build/guest/{_SUITE}-{digest}"
    if archives.exists():
        return archives
    archives.parent.mkdir(parents=True, exist_ok=True)
    with TemporaryDirectory(dir=archives.parent) as name:
        unfinished = Path(name)
        save_python = (
            'tar -C "$1" --one-file-system --exclude=./var/cache --exclude=./var/lib/apt'
            f' --exclude="./dev/*" -cf {shlex.quote(name)}/python.tar .'
        )
        install_packages = (
            'APT_CONFIG=$MMDEBSTRAP_APT_CONFIG apt-get -y -o DPkg::Chroot-Directory="$1"'
            f" install {_PACKAGES}"
        )
        proxies = run("apt-config", "dump", "Acquire::http::Proxy", "Acquire::https::Proxy")
        run(
            "mmdebstrap",
            "--mode=root",
            "--variant=apt",
            "--include=python3-venv",
            "--dpkgopt=force-unsafe-io",
            *(f"--dpkgopt=path-exclude=/usr/share/{part}/*" for part in ("doc", "man", "locale")),
            *(f"--aptopt={proxy}" for proxy in proxies.splitlines()),
            f"--customize-hook={save_python}",
            f"--customize-hook={install_packages}",
            _SUITE,
            unfinished / "system.tar",
            str(_find_mirror()),
        )
        unfinished.rename(archives)
    return archives
