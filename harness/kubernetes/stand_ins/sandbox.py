"""The stand-in for a container runtime.

A container is the first process of namespaces of its own, in its pod's network namespace. It has
its own root directory, its pod's user, and no capabilities.
"""

import shlex
import tempfile
import time
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psutil

from harness.kubernetes.images import IMAGE_VARIABLES, IMAGES
from harness.kubernetes.stand_ins.api import Object
from harness.kubernetes.stand_ins.names import DOMAIN
from harness.kubernetes.stand_ins.network import Interface
from harness.kubernetes.stand_ins.variables import expand
from harness.processes.program import Program

_DEVICES = ("/dev/null", "/dev/zero", "/dev/random", "/dev/urandom")
_LINKS = {
    "bin": "usr/bin",
    "sbin": "usr/sbin",
    "lib": "usr/lib",
    "lib64": "usr/lib64",
    "dev/fd": "/proc/self/fd",
    "dev/stdin": "/proc/self/fd/0",
    "dev/stdout": "/proc/self/fd/1",
    "dev/stderr": "/proc/self/fd/2",
}
_UNSHARE = ("unshare", "--mount", "--pid", "--uts", "--ipc", "--kill-child")
_POLL_SECONDS = 0.02


class ContainerProcess:
    """One run of a container."""

    def __init__(self, program: Program, as_user: list[str]) -> None:
        self._program = program
        self._as_user = as_user
        self._first = self._wait_for_first_process()

    def exit_code(self) -> int | None:
        """Return its exit code as a kubelet reports it, or None while it runs."""
        code = self._program.poll()
        return 128 - code if code is not None and code < 0 else code

    def send_signal(self, number: int) -> None:
        """Send a signal to its first process, unless that has ended."""
        if self._first:
            with suppress(psutil.NoSuchProcess):
                self._first.send_signal(number)

    def execute(self, command: list[str], **options: Any) -> Program:
        """Start a further command in it, with the options of `Program`."""
        assert self._first
        enter = ("nsenter", f"--target={self._first.pid}", "--all", "--root", "--wd")
        return Program([*enter, *self._as_user, *command], **options)

    def _wait_for_first_process(self) -> psutil.Process | None:
        """Wait until it has its root directory, so that no command is executed outside."""
        while self._program.running:
            with suppress(psutil.Error, OSError):
                for child in psutil.Process(self._program.pid).children():
                    if Path(f"/proc/{child.pid}/root/.container").exists():
                        return child
            time.sleep(_POLL_SECONDS)
        return None


@dataclass(frozen=True)
class Sandbox:
    """What the containers of a pod share."""

    pod: Object
    directory: Path
    interface: Interface
    name_server: str
    volumes: dict[str, Path]

    def start(self, container: Object, variables: dict[str, str], log: Path) -> ContainerProcess:
        """Start a container, whose image must exist."""
        security = self.pod["spec"].get("securityContext", {}) | container["securityContext"]
        image = IMAGES[container["image"]]
        name = self.pod["metadata"]["name"]
        environment = IMAGE_VARIABLES | {"HOSTNAME": name, "HOME": "/"} | variables
        group = security.get("runAsGroup", 0)
        as_user = [
            *("setpriv", f"--reuid={security['runAsUser']}", f"--regid={group}"),
            *(
                f"--groups={security.get('fsGroup', group)}",
                "--no-new-privs",
                "--bounding-set=-all",
            ),
            *("env", "-i", "-C", container.get("workingDir", image.working_directory)),
            *(f"{key}={value}" for key, value in environment.items()),
        ]
        words = container["command"] + container.get("args", [])
        command = [expand(word, variables) for word in words]

        root = self._create_root()
        steps = [["hostname", name], *self._mount_steps(root, container)]
        if security.get("readOnlyRootFilesystem"):
            steps.append(["mount", "-o", "remount,bind,ro", str(root)])
        steps.append(["exec", "chroot", str(root), *as_user, *command])
        script = "\n".join(map(shlex.join, steps))
        enter = ("nsenter", f"--net=/run/netns/{self.interface.name}")
        program = Program([*enter, *_UNSHARE, "sh", "-ec", script], log=log)
        return ContainerProcess(program, as_user)

    def _create_root(self) -> Path:
        self.directory.mkdir(parents=True, exist_ok=True)
        root = Path(tempfile.mkdtemp(dir=self.directory))
        root.chmod(0o755)
        for name in ("etc", "proc", "dev/shm", "tmp"):
            (root / name).mkdir(parents=True)
        (root / "tmp").chmod(0o1777)
        for name, target in _LINKS.items():
            (root / name).symlink_to(target)
        name = self.pod["metadata"]["name"]
        services = f"{self.pod['metadata']['namespace']}.svc.{DOMAIN}"
        subdomain = self.pod["spec"].get("subdomain")
        own_names = f"{name}.{subdomain}.{services} {name}" if subdomain else name
        files = {
            ".container": "",
            "etc/hosts": (
                f"127.0.0.1 localhost\n::1 localhost\n{self.interface.address} {own_names}\n"
            ),
            "etc/resolv.conf": (
                f"search {services} svc.{DOMAIN} {DOMAIN}\n"
                f"nameserver {self.name_server}\n"
                "options ndots:5\n"
            ),
            "etc/host.conf": "multi on\n",  # as in Debian: a name has all its lines of /etc/hosts
            "etc/nsswitch.conf": "hosts: files dns\n",
            "etc/passwd": "root:x:0:0::/root:/bin/sh\n",
        }
        for path, text in files.items():
            (root / path).write_text(text)
        return root

    def _mount_steps(self, root: Path, container: Object) -> list[list[str]]:
        """Create the mount points, and return the commands that mount everything."""
        steps = [
            ["mount", "--bind", str(root), str(root)],
            ["mount", "-t", "proc", "proc", f"{root}/proc"],
            ["mount", "-t", "tmpfs", "shm", str(root / "dev/shm")],
        ]
        for device in _DEVICES:
            Path(f"{root}{device}").touch()
            steps.append(["mount", "--bind", device, f"{root}{device}"])
        binds = [
            (path, source, "ro") for path, source in IMAGES[container["image"]].mounts().items()
        ]
        for mount in container.get("volumeMounts", ()):
            if "subPath" in mount:
                raise NotImplementedError("the stand-ins lack subPath")
            access = "ro" if mount.get("readOnly") else "rw"
            binds.append((mount["mountPath"], self.volumes[mount["name"]], access))
        for path, source, access in binds:
            Path(f"{root}{path}").mkdir(parents=True, exist_ok=True)
            steps.append(["mount", "--bind", "-o", access, str(source), f"{root}{path}"])
        return steps
