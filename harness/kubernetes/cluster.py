"""Start a cluster in namespaces of its own, and type commands into it."""

import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, Self

from harness.guest.machine import commands_of
from harness.kubernetes.places import OPERATOR_HOME, PROGRAMS
from harness.kubernetes.stand_ins import POWER_ANNOTATION, READY_LINE, Settings
from harness.pages.markdown import ROOT
from harness.processes.program import Program
from harness.waiting import wait_until

# Only a failing test waits this long. The guide's slowest command takes two minutes.
TIMEOUT_SECONDS = 600
# Each check starts kubectl, or reads whole logs.
_POLL_SECONDS = 1.5
_UNSHARE = ("unshare", "--net", "--mount", "--pid", "--mount-proc", "--kill-child")


class Cluster:
    """A new cluster, until the end of its `with` block.

    Its processes, addresses, mounts and volumes exist only in its namespaces, so the kernel removes
    them when its first process ends. That process also ends with the test's process, however that
    is killed. Only the directory `logs` stays.
    """

    def __init__(self, logs: Path, settings: Settings) -> None:
        self.logs = logs
        shutil.rmtree(logs, ignore_errors=True)
        logs.mkdir(parents=True)
        stand_ins = (sys.executable, "-m", "harness.kubernetes.stand_ins")
        self._stand_ins = Program(
            [*_UNSHARE, *stand_ins, logs, settings.to_json()],
            cwd=ROOT,
            stdin=subprocess.PIPE,
            log=logs / "stand-ins.log",
        )

    def __enter__(self) -> Self:
        try:
            wait_until(self._has_started, "the start of the cluster", TIMEOUT_SECONDS)
        except BaseException:
            self._stand_ins.close()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        with self._stand_ins:
            self._assert_running()

    def _has_started(self) -> bool:
        self._assert_running()
        return READY_LINE in self._stand_ins.output()

    def _assert_running(self) -> None:
        assert self._stand_ins.running, f"the cluster has ended:\n{self._stand_ins.output()}"

    def run(self, script: str) -> str:
        """Run a script as the operator, and return its output. Each line must succeed."""
        done = self.attempt(script)
        assert done.returncode == 0, f"{script}\nended with {done.returncode}:\n{done.stdout}"
        return done.stdout.strip()

    def run_refused(self, script: str) -> str:
        """Run a script that must fail, and return its output."""
        done = self.attempt(script)
        assert done.returncode != 0, f"{script}\nhas succeeded:\n{done.stdout}"
        return done.stdout.strip()

    def attempt(self, script: str) -> subprocess.CompletedProcess[str]:
        """Run a script until a line fails. The result's `stdout` includes its errors."""
        print(f"{time.strftime('%T')} $ {script.strip()}")  # pytest shows it on a failure
        done = self._execute(script, stderr=subprocess.STDOUT)
        print(done.stdout, end="", flush=True)
        return done

    def follow(self, *blocks: str) -> str:
        """Run the commands of a guide's `console` blocks in one shell, and return their output."""
        return self.run("".join(map(commands_of, blocks)))

    def read(self, path: str) -> str:
        """Return a file of the operator's directory."""
        return self._execute(f"cat {path}", check=True).stdout

    def write(self, path: str, text: str) -> None:
        """Write a file in the operator's directory."""
        self._execute(f"cat > {path}", input=text, check=True)

    def get(self, what: str) -> Any:
        """Return the result of `kubectl get`."""
        done = self._execute(f"kubectl get {what} -o json", stderr=subprocess.PIPE)
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    def wait_until(self, condition: Callable[[], Any], what: str) -> Any:
        """Return the first true value of a condition that is costly to check."""

        def check() -> Any:
            self._assert_running()
            if not (value := condition()):
                time.sleep(_POLL_SECONDS)
            return value

        print(f"{time.strftime('%T')} waiting for {what}", flush=True)
        return wait_until(check, what, TIMEOUT_SECONDS)

    def cut_power(self, node: str) -> None:
        """Let a node and its pods fall silent for good."""
        self.run(f"kubectl annotate node {node} {POWER_ANNOTATION}=off")

    def _execute(self, script: str, **options: Any) -> subprocess.CompletedProcess[str]:
        self._assert_running()
        namespaces = f"/proc/{self._stand_ins.pid}/ns"
        enter = (
            "nsenter",
            f"--net={namespaces}/net",
            f"--mount={namespaces}/mnt",
            f"--pid={namespaces}/pid_for_children",
        )
        # Without the user's variables, no command can find another cluster or a proxy.
        variables = {
            "PATH": f"{PROGRAMS}:{Path(sys.executable).parent}:{os.environ['PATH']}",
            "HOME": str(OPERATOR_HOME),
            "LANG": "C.UTF-8",
        }
        done = Program.run(
            [*enter, "bash", "-e", "-o", "pipefail", "-c", f"cd\n{script}"],
            env=variables,
            stdout=subprocess.PIPE,
            text=True,
            timeout=TIMEOUT_SECONDS,
            **options,
        )
        self._assert_running()
        return done
