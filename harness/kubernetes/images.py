"""The images that the stand-ins for the nodes can run.

No image is built with Docker. Each is this machine's /usr, conda-forge's Python with the libraries,
one release of the package, and perhaps an application, all mounted read-only.
"""

from dataclasses import dataclass
from pathlib import Path

from harness.kubernetes.places import BUILD

PYTHON = BUILD / "python"
TODAYS_RELEASE = BUILD / "releases/today"
PREVIOUS_RELEASE = BUILD / "releases/previous"
RELEASE_MOUNT = "/opt/release"
PYTHON_MOUNT = "/opt/python"
"""Not the path in the clone, which a pod's volume would hide if the clone is in /tmp or /data."""
IMAGE_VARIABLES = {
    "PATH": f"{PYTHON_MOUNT}/bin:/usr/sbin:/usr/bin",
    "PYTHONTZPATH": f"{PYTHON_MOUNT}/share/zoneinfo",  # its default is in the clone
}

MEMBER_IMAGE = "registry.example.com/rafthttp:1"
NEXT_MEMBER_IMAGE = "registry.example.com/rafthttp:2"
PREVIOUS_MEMBER_IMAGE = "registry.example.com/rafthttp:previous"
APPLICATION_IMAGE = "registry.example.com/shop:1"


@dataclass(frozen=True)
class Image:
    """A release of the package, and the files of an application."""

    release: Path
    application: Path | None = None

    @property
    def working_directory(self) -> str:
        """Where its commands start."""
        return "/app" if self.application else "/"

    def mounts(self) -> dict[str, Path]:
        """Return the directory of this machine for each path in the container."""
        mounts = {"/usr": Path("/usr"), PYTHON_MOUNT: PYTHON, RELEASE_MOUNT: self.release}
        if self.application:
            mounts["/app"] = self.application
        return mounts


IMAGES = {
    MEMBER_IMAGE: Image(TODAYS_RELEASE),
    NEXT_MEMBER_IMAGE: Image(TODAYS_RELEASE),
    PREVIOUS_MEMBER_IMAGE: Image(PREVIOUS_RELEASE),
    APPLICATION_IMAGE: Image(TODAYS_RELEASE, Path(__file__).with_name("application")),
}
