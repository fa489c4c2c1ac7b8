"""The stand-in for kube-proxy: each connection to a Service goes to a random pod that is ready."""

import random
import socket
import time
from contextlib import suppress

from harness.kubernetes.stand_ins.api import Api
from harness.kubernetes.stand_ins.network import Network
from harness.kubernetes.stand_ins.running import TICK_SECONDS, spawn

_CHUNK_BYTES = 65536


class ServiceProxy:
    """Listens at each port of each Service that has an address."""

    def __init__(self, api: Api, network: Network) -> None:
        self._api = api
        self._network = network

    def serve(self) -> None:
        """Follow the Services for ever."""
        listening = set()
        while True:
            wanted = {
                (service["spec"]["clusterIP"], port["port"])
                for service in self._api.every("services")
                for port in service["spec"]["ports"]
                if service["spec"]["clusterIP"] != "None"
            }
            for address, port in wanted - listening:
                self._network.add_service_address(address)
                spawn(self._listen, address, port)
            listening |= wanted
            time.sleep(TICK_SECONDS)

    def _listen(self, address: str, port: int) -> None:
        with socket.create_server((address, port), family=self._network.family) as listener:
            while True:
                client, _ = listener.accept()
                spawn(_forward, client, self._targets(address, port))

    def _targets(self, address: str, port: int) -> list[tuple[str, int]]:
        targets = []
        for service in self._api.every("services"):
            if service["spec"]["clusterIP"] != address:
                continue
            names = [
                each.get("name", "") for each in service["spec"]["ports"] if each["port"] == port
            ]
            metadata = service["metadata"]
            for endpoint, ports in self._api.ready_endpoints(
                metadata["namespace"], metadata["name"]
            ):
                targets += [
                    (endpoint["addresses"][0], target["port"])
                    for target in ports
                    if target.get("name", "") in names
                ]
        return targets


def _forward(client: socket.socket, targets: list[tuple[str, int]]) -> None:
    with client, suppress(OSError):  # the pod has ended
        if not targets:
            return
        with socket.create_connection(random.choice(targets)) as server:  # noqa: S311 - no secret
            for end in (client, server):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            requests = spawn(_copy, client, server)
            _copy(server, client)
            requests.join()


def _copy(source: socket.socket, target: socket.socket) -> None:
    with suppress(OSError):
        while data := source.recv(_CHUNK_BYTES):
            target.sendall(data)
    with suppress(OSError):
        target.shutdown(socket.SHUT_WR)
