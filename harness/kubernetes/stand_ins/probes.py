"""The probes of a container, over HTTP."""

import http.client
import time
from collections.abc import Iterator
from contextlib import closing

from harness.kubernetes.stand_ins.api import Object
from harness.kubernetes.stand_ins.sandbox import ContainerProcess


def verdicts(
    kind: str, container: Object, process: ContainerProcess, address: str
) -> Iterator[bool]:
    """Yield True for each success, and False for each failure from the threshold on.

    A container without this kind of probe succeeds once. The verdicts end with the process.
    """
    if not (probe := container.get(kind)):
        yield True
        return
    if probe.get("httpGet", {}).get("scheme") != "HTTP" or probe["successThreshold"] != 1:
        raise NotImplementedError(f"the stand-ins lack this kind of probe: {probe}")
    ports = {port.get("name"): port["containerPort"] for port in container.get("ports", ())}
    port = ports.get(probe["httpGet"]["port"], probe["httpGet"]["port"])
    failures = 0
    time.sleep(probe.get("initialDelaySeconds", 0))
    while True:
        next_probe = time.monotonic() + probe["periodSeconds"]
        has_passed = _passes(address, port, probe["httpGet"]["path"], probe["timeoutSeconds"])
        if process.exit_code() is not None:
            return
        failures = 0 if has_passed else failures + 1
        if has_passed or failures >= probe["failureThreshold"]:
            yield has_passed
        time.sleep(max(0, next_probe - time.monotonic()))


def _passes(address: str, port: int, path: str, timeout: float) -> bool:
    with closing(http.client.HTTPConnection(address, port, timeout=timeout)) as connection:
        try:
            connection.request("GET", path, headers={"Connection": "close"})
            return 200 <= connection.getresponse().status < 400
        except (OSError, http.client.HTTPException):
            return False
