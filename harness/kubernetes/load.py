"""A steady load of Celery tasks and cache calls, and the check that it has lost nothing.

A pod sends the calls, and workers in other pods run the tasks. They write each event to their logs.
Every second task is parked in a queue without workers, so it must outlast all that a test does.
"""

import json
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from harness.kubernetes.cluster import Cluster
from harness.kubernetes.images import APPLICATION_IMAGE
from harness.kubernetes.stand_ins import RESERVED_NODE

WORKER_COMMAND = ["celery", "-A", "tasks", "worker", "--pool=solo", "--loglevel=WARNING"]
_CALLS = ("sent", "parked", "cached")


@dataclass(frozen=True)
class Event:
    """A line of application/tasks.py's `report`."""

    event: str
    name: str
    time: float
    error: str


class Load:
    """The load on one installation. Its Secret `rafthttp-client` must have a client's key.

    Args:
        cluster: where it runs.
        url: that of the installation.
        has_worker: whether it brings a worker, or relies on those of the chart.
        tls_secret: the Secret with its certificate, if the members use TLS.
    """

    def __init__(
        self, cluster: Cluster, url: str, *, has_worker: bool = True, tls_secret: str | None = None
    ) -> None:
        self._cluster = cluster
        self._outages: list[tuple[float, float]] = []
        commands = {"sender": ["python", "send.py"]}
        if has_worker:
            commands["worker"] = WORKER_COMMAND
        cluster.write("load.json", json.dumps(_pod(url, commands, tls_secret)))
        cluster.run("kubectl apply -f load.json")
        self.wait_for_progress()

    def names(self, event: str) -> set[str]:
        """Return the names in all events of a kind so far."""
        return {each.name for each in self._events() if each.event == event}

    def wait_for_progress(self) -> None:
        """Wait until a further call of each kind has succeeded, and a new task has run."""
        earlier = {call: self.names(call) for call in _CALLS}
        self._cluster.wait_until(
            lambda: (
                all(self.names(call) - earlier[call] for call in _CALLS)
                and (self.names("sent") - earlier["sent"]) & self.names("ran")
            ),
            "the load to make progress",
        )

    @contextmanager
    def outage(self) -> Iterator[None]:
        """Allow calls to fail, from now until the load makes progress after the block."""
        start = time.time()
        yield
        self.wait_for_progress()
        self._outages.append((start, time.time()))

    def collect_parked(self, **variables: str) -> set[str]:
        """Take the parked tasks, and return their names. Variables can name another cluster."""
        settings = " ".join(f"{name}={value}" for name, value in variables.items())
        command = f"kubectl exec load -c sender -- env {settings} python collect.py > parked"
        self._cluster.run(command)
        return set(self._cluster.read("parked").split())

    def assert_nothing_lost(self) -> None:
        """Check that no acknowledged task is lost, and that calls failed only in outages."""
        self.wait_for_progress()
        sent = self.names("sent")
        parked = self.names("parked")
        lost = parked - self.collect_parked()
        assert not lost, f"{len(lost)} of {len(parked)} parked tasks are lost: {lost}"
        self._cluster.wait_until(lambda: sent <= self.names("ran"), "all sent tasks to run")
        events = self._events()
        assert not [event for event in events if event.event == "wrong value"]
        failures = [event for event in events if event.event == "failed"]
        unexpected = [
            failure
            for failure in failures
            if not any(start <= failure.time <= end for start, end in self._outages)
        ]
        assert not unexpected, "\n".join(map(str, unexpected))
        print(
            f"Load: {len(sent)} tasks ran, {len(parked)} stayed parked,"
            f" {len(self.names('cached'))} cache values were read back,"
            f" and {len(failures)} calls failed in {len(self._outages)} outages."
        )

    def _events(self) -> list[Event]:
        return [
            Event(**json.loads(line))
            for log in self._cluster.logs.glob("default_*.log")
            for line in log.read_text(errors="replace").splitlines(keepends=True)
            if line.startswith('{"event"') and line.endswith("\n")
        ]


def _pod(url: str, commands: dict[str, list[str]], tls_secret: str | None) -> dict[str, object]:
    variables = {"CELERY_BROKER_URL": url, "RAFTHTTP_CLIENT_KEY_FILE": "/key/client.key"}
    secrets = {"key": "rafthttp-client"}
    if tls_secret is not None:
        secrets["tls"] = tls_secret
        variables["RAFTHTTP_TLS_CERT"] = "/tls/tls.crt"
        variables["RAFTHTTP_TLS_KEY"] = "/tls/tls.key"
        variables["RAFTHTTP_TLS_CA"] = "/tls/ca.crt"
    containers = [
        {
            "name": name,
            "image": APPLICATION_IMAGE,
            "command": command,
            "env": [{"name": key, "value": value} for key, value in variables.items()],
            "securityContext": {
                "allowPrivilegeEscalation": False,
                "capabilities": {"drop": ["ALL"]},
            },
            "volumeMounts": [{"name": volume, "mountPath": f"/{volume}"} for volume in secrets],
        }
        for name, command in commands.items()
    ]
    spec = {
        "nodeName": RESERVED_NODE,
        "restartPolicy": "Never",
        "securityContext": {
            "runAsNonRoot": True,
            "runAsUser": 10001,
            "fsGroup": 10001,
            "seccompProfile": {"type": "RuntimeDefault"},
        },
        "containers": containers,
        "volumes": [
            {"name": volume, "secret": {"secretName": secret, "defaultMode": 0o440}}
            for volume, secret in secrets.items()
        ],
    }
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "load"}, "spec": spec}
