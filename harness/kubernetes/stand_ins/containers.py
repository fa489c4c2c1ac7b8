"""The life of a container: its starts and restarts, its probes, and its stop."""

import signal
import time
from pathlib import Path

from harness.kubernetes.images import IMAGES
from harness.kubernetes.places import container_log
from harness.kubernetes.stand_ins.api import Object
from harness.kubernetes.stand_ins.probes import verdicts
from harness.kubernetes.stand_ins.running import note, spawn, timestamp
from harness.kubernetes.stand_ins.sandbox import ContainerProcess, Sandbox

# As in a kubelet.
_FIRST_BACK_OFF_SECONDS = 10
_BACK_OFF_SECONDS_MAX = 300
_GRACE_SECONDS_MIN = 2
_POLL_SECONDS = 0.1


class Container:
    """One container of a pod. The pod's thread starts it."""

    def __init__(self, pod: Object, spec: Object, logs: Path) -> None:
        self.spec = spec
        self.process: ContainerProcess | None = None
        self.starts = 0
        metadata = pod["metadata"]
        self._title = f"{metadata['namespace']}/{metadata['name']} ({spec['name']})"
        self._pod_spec = pod["spec"]
        self._log = container_log(logs, metadata["namespace"], metadata["name"], spec["name"])
        self._log_start = 0
        self._start_time = ""
        self._restart_at: float | None = None
        self._has_started_up = False
        self._is_ready = False
        self._is_stopping = False

    @property
    def exit_code(self) -> int | None:
        """That of its last run, or None if it runs or never ran."""
        return self.process.exit_code() if self.process else None

    @property
    def is_running(self) -> bool:
        """Whether it has a process."""
        return self.process is not None and self.exit_code is None

    @property
    def has_finished(self) -> bool:
        """Whether it has ended, and will not start again."""
        if self.exit_code is None:
            return False
        policy = self._pod_spec["restartPolicy"]
        is_done = policy == "Never" or (policy == "OnFailure" and self.exit_code == 0)
        return is_done or self._is_stopping

    def is_due(self) -> bool:
        """Return whether it should start now."""
        if self.is_running or self.has_finished or self.spec["image"] not in IMAGES:
            return False
        if self.process is None:
            return True
        if self._restart_at is None:
            note(f"{self._title} has exited with {self.exit_code}")
            back_off = _FIRST_BACK_OFF_SECONDS * 2 ** (self.starts - 2) if self.starts > 1 else 0
            self._restart_at = time.monotonic() + min(back_off, _BACK_OFF_SECONDS_MAX)
        return time.monotonic() >= self._restart_at

    def start(self, sandbox: Sandbox, variables: dict[str, str]) -> None:
        """Start its process and its probes."""
        address = sandbox.interface.address
        note(f"{self._title} starts on {self._pod_spec['nodeName']} at {address}")
        self._log_start = self._log.stat().st_size if self._log.exists() else 0
        self._start_time = timestamp()
        self._restart_at = None
        self._has_started_up = False
        self._is_ready = False
        self.process = sandbox.start(self.spec, variables, self._log)
        self.starts += 1
        spawn(self._probe, self.process, address)

    def output(self) -> bytes:
        """Return the output of its last run."""
        return self._log.read_bytes()[self._log_start :] if self.process else b""

    def stop(self, deadline: float) -> None:
        """End it for good, with its hook, SIGTERM, and SIGKILL at the deadline."""
        self._is_stopping = True
        if self.process and self.is_running:
            self._end(self.process, deadline)

    def kill(self) -> None:
        """End it at once."""
        if self.process:
            self.process.send_signal(signal.SIGKILL)

    def status(self) -> Object:
        """Return its part of the pod's status."""
        is_running = self.is_running
        if is_running:
            state = {"running": {"startedAt": self._start_time}}
        elif self.has_finished:
            reason = "Error" if self.exit_code else "Completed"
            state = {"terminated": {"exitCode": self.exit_code, "reason": reason}}
        elif self.spec["image"] not in IMAGES:
            state = {"waiting": {"reason": "ErrImagePull"}}
        else:
            state = {
                "waiting": {"reason": "CrashLoopBackOff" if self.starts else "ContainerCreating"}
            }
        return {
            "name": self.spec["name"],
            "image": self.spec["image"],
            "imageID": "",
            "state": state,
            "started": is_running and self._has_started_up,
            "ready": is_running and self._is_ready,
            "restartCount": max(0, self.starts - 1),
        }

    def _end(self, process: ContainerProcess, deadline: float) -> None:
        if hook := self.spec.get("lifecycle", {}).get("preStop"):
            time.sleep(max(0, min(hook["sleep"]["seconds"], deadline - time.monotonic())))
        deadline = max(deadline, time.monotonic() + _GRACE_SECONDS_MIN)
        process.send_signal(signal.SIGTERM)
        while process.exit_code() is None:
            if time.monotonic() >= deadline:
                process.send_signal(signal.SIGKILL)
            time.sleep(_POLL_SECONDS)
        note(f"{self._title} has stopped with {process.exit_code()}")

    def _probe(self, process: ContainerProcess, address: str) -> None:
        if next(verdicts("startupProbe", self.spec, process, address), False):
            self._has_started_up = True
            spawn(self._probe_readiness, process, address)
            if all(verdicts("livenessProbe", self.spec, process, address)):
                return
        if process.exit_code() is None and not self._is_stopping:
            note(f"{self._title} has failed a probe")
            self._end(process, time.monotonic() + self._pod_spec["terminationGracePeriodSeconds"])

    def _probe_readiness(self, process: ContainerProcess, address: str) -> None:
        for is_ready in verdicts("readinessProbe", self.spec, process, address):
            self._is_ready = is_ready
