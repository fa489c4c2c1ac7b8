"""The stand-in for the kubelet of one node: it registers the node, and runs its pods."""

import time
from pathlib import Path

from harness.kubernetes.stand_ins import POWER_ANNOTATION, RESERVED_NODE
from harness.kubernetes.stand_ins.api import Api
from harness.kubernetes.stand_ins.network import Network
from harness.kubernetes.stand_ins.pods import Pod
from harness.kubernetes.stand_ins.running import TICK_SECONDS, note, spawn, timestamp

PORT = 10250
_HEARTBEAT_SECONDS = 10
_CAPACITY = {"cpu": "16", "memory": "64Gi", "pods": "110"}


class Kubelet:
    """Works until the annotation of its node cuts the power."""

    def __init__(self, name: str, api: Api, network: Network, logs: Path) -> None:
        self._name = name
        self._api = api
        self._network = network
        self._logs = logs
        self.pods: dict[str, Pod] = {}
        """By their uid, also those that have ended."""

    def serve(self) -> None:
        """Register the node, and start each pod that the scheduler gives it."""
        self._register()
        next_heartbeat = 0.0
        while self._has_power():
            if time.monotonic() >= next_heartbeat:
                self._send_heartbeat()
                next_heartbeat = time.monotonic() + _HEARTBEAT_SECONDS
            for item in self._api.every("pods"):
                uid = item["metadata"]["uid"]
                if item["spec"].get("nodeName") == self._name and uid not in self.pods:
                    self.pods[uid] = Pod(item, self._api, self._network, self._logs)
                    spawn(self.pods[uid].live)
            time.sleep(TICK_SECONDS)
        note(f"{self._name} has lost its power")
        for pod in self.pods.values():
            pod.lose_power()

    def _has_power(self) -> bool:
        node = self._api.find("nodes", None, self._name)
        return not node or node["metadata"].get("annotations", {}).get(POWER_ANNOTATION) != "off"

    def _register(self) -> None:
        labels = {"kubernetes.io/hostname": self._name, "kubernetes.io/os": "linux"}
        taints = (
            [{"key": "reserved", "effect": "NoSchedule"}] if self._name == RESERVED_NODE else []
        )
        node = {"metadata": {"name": self._name, "labels": labels}, "spec": {"taints": taints}}
        self._api.send("POST", "/api/v1/nodes", node)

    def _send_heartbeat(self) -> None:
        status = {
            "capacity": _CAPACITY,
            "allocatable": _CAPACITY,
            "addresses": [{"type": "InternalIP", "address": self._network.gateway}],
            "daemonEndpoints": {"kubeletEndpoint": {"Port": PORT}},
            "conditions": [{"type": "Ready", "status": "True", "lastHeartbeatTime": timestamp()}],
        }
        self._api.send("PATCH", f"/api/v1/nodes/{self._name}/status", {"status": status})
