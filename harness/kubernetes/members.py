"""What Kubernetes and `rafthttp status` say about the members of an installation."""

import json
from typing import Any

from harness.kubernetes.cluster import Cluster


class Members:
    """The pods of one StatefulSet in the current namespace."""

    def __init__(self, cluster: Cluster, name: str = "rafthttp") -> None:
        self._cluster = cluster
        self._name = name

    def names(self, count: int) -> list[str]:
        """Return the names of the first pods."""
        return [f"{self._name}-{number}" for number in range(count)]

    def pods(self) -> dict[str, Any]:
        """Return the pods by their names."""
        items = self._cluster.get(f"pods -l app={self._name}")["items"]
        return {pod["metadata"]["name"]: pod for pod in items}

    def ready(self) -> set[str]:
        """Return the names of the pods that are ready, and are not being deleted."""
        return {
            name
            for name, pod in self.pods().items()
            if "deletionTimestamp" not in pod["metadata"]
            for condition in pod["status"].get("conditions", ())
            if (condition["type"], condition["status"]) == ("Ready", "True")
        }

    def images(self) -> set[str]:
        """Return the images of the pods."""
        return {pod["spec"]["containers"][0]["image"] for pod in self.pods().values()}

    def uids(self) -> set[str]:
        """Return ids that change when a pod is replaced."""
        return {pod["metadata"]["uid"] for pod in self.pods().values()}

    def node_of(self, pod: str) -> str | None:
        """Return the node of a pod, or None if it has none."""
        return self.pods().get(pod, {}).get("spec", {}).get("nodeName")

    def volume_of(self, pod: str) -> str:
        """Return the name of a pod's PersistentVolume."""
        return self._cluster.get(f"pvc data-{pod}")["spec"]["volumeName"]

    def status(self, pod: str | None = None) -> dict[str, Any]:
        """Return the result of `rafthttp status` in a pod, by default in the first."""
        # Its exit code says whether all are healthy.
        self._cluster.attempt(
            f"kubectl exec {pod or self.names(1)[0]} -- rafthttp status --json > status.json"
        )
        return json.loads(self._cluster.read("status.json"))

    def leader(self) -> str:
        """Return the name of the leader's pod."""
        return self._cluster.wait_until(lambda: self.status()["leader"], "a leader")

    def make_leader(self, pod: str) -> None:
        """Let a member lead, because the guide's example names it."""
        if self.leader() != pod:
            self._cluster.run(f"kubectl exec {pod} -- rafthttp transfer --to {pod}")

    def wait_until_complete(self, count: int = 3) -> None:
        """Wait until the first pods are ready, and check that exactly these are the voters."""
        names = set(self.names(count))
        self._cluster.wait_until(lambda: self.ready() == names, f"{count} ready pods")
        servers = self.status()["servers"]
        assert {server["id"]: server["suffrage"] for server in servers} == dict.fromkeys(
            names, "voter"
        )
        self._cluster.wait_until(
            lambda: all(server["healthy"] for server in self.status()["servers"]), "healthy members"
        )
        for name, pod in self.pods().items():
            restarts = [each["restartCount"] for each in pod["status"]["containerStatuses"]]
            assert name not in names or not any(restarts), f"{name} has crashed, or failed a probe"
