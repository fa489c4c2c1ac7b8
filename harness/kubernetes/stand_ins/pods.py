"""The life of a pod on a node: its start, its status, and its end."""

import shutil
import threading
import time
from pathlib import Path

from harness.kubernetes.places import MEMORY
from harness.kubernetes.stand_ins.api import Api, Object
from harness.kubernetes.stand_ins.containers import Container
from harness.kubernetes.stand_ins.network import Network
from harness.kubernetes.stand_ins.running import TICK_SECONDS, note, spawn, timestamp
from harness.kubernetes.stand_ins.sandbox import Sandbox
from harness.kubernetes.stand_ins.variables import variables_of
from harness.kubernetes.stand_ins.volumes import PodVolumes


class Pod:
    """Runs the containers of a pod until the pod is deleted."""

    def __init__(self, item: Object, api: Api, network: Network, logs: Path) -> None:
        if item["spec"].get("initContainers"):
            raise NotImplementedError("the stand-ins run no init containers")
        self.namespace = item["metadata"]["namespace"]
        self.name = item["metadata"]["name"]
        self.containers = {
            spec["name"]: Container(item, spec, logs) for spec in item["spec"]["containers"]
        }
        self._item = item
        self._uid = item["metadata"]["uid"]
        self._path = f"/api/v1/namespaces/{self.namespace}/pods/{self.name}"
        self._api = api
        self._network = network
        self._directory = MEMORY / "pods" / self._uid
        self._volumes = PodVolumes(item, api, self._directory / "volumes")
        self._sandbox: Sandbox | None = None
        self._power_loss = threading.Event()
        self._start_time = timestamp()
        self._conditions: dict[str, Object] = {}
        self._reported: Object | None = None

    def __str__(self) -> str:
        return f"{self.namespace}/{self.name}"

    @property
    def exists(self) -> bool:
        """Whether the API server has this pod, and not a later one of its name."""
        return self._current() is not None

    @property
    def has_power(self) -> bool:
        """Whether its node works."""
        return not self._power_loss.is_set()

    def lose_power(self) -> None:
        """End at once, without a word to the peers or to the API server."""
        self._power_loss.set()

    def live(self) -> None:
        """Run the pod, and then remove it from the node and from the API server."""
        while (grace_seconds := self._grace_seconds()) is None:
            self._tend()
            self._report()
            if self._power_loss.wait(TICK_SECONDS):
                self._crash()
                return
        note(f"{self} is terminating")
        deadline = time.monotonic() + grace_seconds
        stops = [spawn(container.stop, deadline) for container in self.containers.values()]
        while any(stop.is_alive() for stop in stops):
            self._report()
            time.sleep(TICK_SECONDS)
        self._report()
        if self._sandbox:
            self._network.disconnect(self._sandbox.interface)
        shutil.rmtree(self._directory, ignore_errors=True)
        options = {"gracePeriodSeconds": 0, "preconditions": {"uid": self._uid}}
        self._api.send("DELETE", self._path, options)

    def _current(self) -> Object | None:
        item = self._api.find("pods", self.namespace, self.name)
        return item if item and item["metadata"]["uid"] == self._uid else None

    def _grace_seconds(self) -> int | None:
        """Return how long a deleted pod has to stop, or None while it is wanted."""
        item = self._current()
        return item["metadata"].get("deletionGracePeriodSeconds") if item else 0

    def _tend(self) -> None:
        if not self._volumes.update():
            return
        if self._sandbox is None:
            self._sandbox = Sandbox(
                pod=self._item,
                directory=self._directory,
                interface=self._network.connect(str(self)),
                name_server=self._network.gateway,
                volumes=self._volumes.directories,
            )
        address = self._sandbox.interface.address
        for container in self.containers.values():
            if container.is_due():
                variables = variables_of(container.spec, self._item, address, self._api)
                if variables is not None:
                    container.start(self._sandbox, variables)

    def _crash(self) -> None:
        if self._sandbox:
            self._network.cut(self._sandbox.interface)
        for container in self.containers.values():
            container.kill()

    def _phase(self) -> str:
        containers = self.containers.values()
        if all(container.has_finished for container in containers):
            has_failed = any(container.exit_code != 0 for container in containers)
            return "Failed" if has_failed else "Succeeded"
        return "Running" if all(container.starts for container in containers) else "Pending"

    def _report(self) -> None:
        statuses = [container.status() for container in self.containers.values()]
        is_ready = all(status["ready"] for status in statuses)
        self._set_condition("Initialized", True)
        self._set_condition("ContainersReady", is_ready)
        if self._set_condition("Ready", is_ready):
            note(f"{self} is {'ready' if is_ready else 'not ready'}")
        status = {
            "phase": self._phase(),
            "startTime": self._start_time,
            "conditions": list(self._conditions.values()),
            "containerStatuses": statuses,
        }
        if self._sandbox:
            status["podIP"] = self._sandbox.interface.address
            status["podIPs"] = [{"ip": self._sandbox.interface.address}]
        if status != self._reported:
            patch = {"metadata": {"uid": self._uid}, "status": status}
            self._api.send("PATCH", f"{self._path}/status", patch)
            self._reported = status

    def _set_condition(self, kind: str, holds: bool) -> bool:
        """Return whether the condition has changed."""
        if self._conditions.get(kind, {}).get("status") == str(holds):
            return False
        condition = {"type": kind, "status": str(holds), "lastTransitionTime": timestamp()}
        self._conditions[kind] = condition
        return True
