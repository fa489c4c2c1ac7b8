"""Run the guest in qemu, and type commands into its shell."""

import base64
import re
import shlex
import subprocess
from pathlib import Path

from harness.processes.program import Program

_EXIT_MARK = "@@exit "  # see shell.sh
_UNNEEDED_UNITS = (
    "systemd-udevd.service",
    "systemd-udevd-control.socket",
    "systemd-udevd-kernel.socket",
    "systemd-udev-trigger.service",
    "systemd-logind.service",
    "systemd-binfmt.service",
    "systemd-journal-flush.service",
    "getty-static.service",
    "modprobe@.service",
)
_KERNEL_ARGUMENTS = (
    # Debian's cloud kernel has NVMe and ext4 built in, so it needs no initial RAM disk.
    "root=/dev/nvme0n1 rootwait rw console=ttyS0 panic=-1 systemd.wants=guest-shell.service",
    # The rest only saves time.
    "quiet mitigations=off norandmaps tsc=reliable init_on_alloc=0 audit=0 cryptomgr.notests",
    "systemd.getty_auto=no",
    *(f"systemd.mask={unit}" for unit in _UNNEEDED_UNITS),
)
_QEMU = (
    "qemu-system-x86_64",
    *("-accel", "tcg", "-m", "4G", "-no-reboot"),
    # The guest's clock counts instructions, so a busy host causes no timeouts in it.
    *("-icount", "shift=0"),
    *("-nodefaults", "-nic", "none", "-display", "none"),
    *("-kernel", "kernel", "-append", " ".join(_KERNEL_ARGUMENTS)),
    *("-drive", "file=disk,format=raw,if=none,id=disk", "-device", "nvme,serial=1,drive=disk"),
    *("-serial", "file:console", "-serial", "stdio"),
)


def commands_of(block: str) -> str:
    """Return the commands of a `console` block as a script, without their sample output."""
    commands = re.findall(r"^\$ ((?:.*\\\n)*.*\n)", block, re.MULTILINE)
    assert commands, f"no line begins with `$ `:\n{block}"
    return "".join(commands)


class Guest:
    """The machine whose `disk` and `kernel` are in a directory."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def boot(self) -> None:
        """Start the machine, and wait for its shell."""
        self._qemu = Program(
            _QEMU,
            cwd=self._directory,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            encoding="utf-8",
            errors="replace",
        )
        self._read_answer()

    def crash(self) -> None:
        """Kill the machine, which loses all that is only in its page cache."""
        self._qemu.close()

    def run(self, script: str) -> str:
        """Run a script as root in /repository, and return its output. Each line must succeed."""
        exit_code, output = self._execute(script)
        if exit_code != 0:
            self._execute("journalctl --lines 150")
        assert exit_code == 0, f"{script}\nended with {exit_code}:\n{output}"
        return output

    def follow(self, *blocks: str) -> str:
        """Run the commands of a guide's `console` blocks in one shell, and return their output."""
        return self.run("".join(map(commands_of, blocks)))

    def append(self, path: str, text: str) -> None:
        """Add text to a file. Create the file and its directory if they are missing."""
        self.run(f"mkdir -p {Path(path).parent}\nprintf %s {shlex.quote(text)} >> {path}")

    def _execute(self, script: str) -> tuple[int, str]:
        print(f"$ {script}")  # pytest shows it on a failure
        print(base64.b64encode(script.encode()).decode(), file=self._qemu.stdin, flush=True)
        return self._read_answer()

    def _read_answer(self) -> tuple[int, str]:
        lines = []
        for line in self._qemu.stdout:
            if line.startswith(_EXIT_MARK):
                return int(line.removeprefix(_EXIT_MARK)), "".join(lines).strip()
            print(line, end="")
            lines.append(line)
        console = (self._directory / "console").read_text("utf-8", "replace")
        raise AssertionError(f"the guest has ended. Its console shows:\n{console}")
