"""The stand-in for a network plugin: one bridge, and a network namespace for each pod.

Nothing has a route out of the cluster.
"""

import itertools
import socket
import threading
from dataclasses import dataclass
from ipaddress import ip_address, ip_network

from harness.processes.program import Program

_POD_RANGES = {4: "10.244.0.0/16", 6: "fd00:10:244::/112"}
_SERVICE_RANGES = {4: "10.96.0.0/16", 6: "fd00:10:96::/112"}


@dataclass(frozen=True)
class Interface:
    """A pod's connection. Its link at the bridge and its network namespace have one name."""

    name: str
    address: str


class Network:
    """Gives a new pod the lowest free address that its predecessor of the same name did not have.

    So a replaced member always changes its address, and often gets the old one of another member.
    """

    def __init__(self, ip_version: int) -> None:
        self._pod_range = ip_network(_POD_RANGES[ip_version])
        self.service_range = _SERVICE_RANGES[ip_version]
        self.api_service_address = str(ip_network(self.service_range)[1])
        self.gateway = str(self._pod_range[1])
        self.family = socket.AF_INET6 if ip_version == 6 else socket.AF_INET
        # Otherwise an address of IPv6 is unusable for a second, during the search for duplicates.
        self._address_flag = "nodad" if ip_version == 6 else ""
        self._lock = threading.Lock()
        self._used = {self.gateway}
        self._last_addresses: dict[str, str] = {}
        self._numbers = itertools.count()
        _configure(
            "link set lo up",
            f"link add bridge0 address {_hardware_address(self.gateway)} up type bridge",
            self._address_command(self.gateway, "bridge0"),
        )

    def connect(self, pod: str) -> Interface:
        """Create a pod's network namespace."""
        with self._lock:
            excluded = {*self._used, self._last_addresses.get(pod)}
            address = next(
                host for host in map(str, self._pod_range.hosts()) if host not in excluded
            )
            self._last_addresses[pod] = address
            self._used.add(address)
            name = f"pod{next(self._numbers)}"
            _configure(
                f"netns add {name}",
                f"link add {name} master bridge0 up type veth peer name eth0 netns {name}",
            )
        _configure(
            "link set lo up",
            f"link set eth0 address {_hardware_address(address)} up",
            self._address_command(address, "eth0"),
            f"route add {self.service_range} via {self.gateway}",
            namespace=name,
        )
        return Interface(name, address)

    def cut(self, interface: Interface) -> None:
        """Drop all packets of a pod, so that its peers do not see its connections close."""
        _configure(f"link set {interface.name} nomaster")

    def disconnect(self, interface: Interface) -> None:
        """Delete a pod's network namespace, and free its address."""
        with self._lock:
            _configure(f"link delete {interface.name}", f"netns delete {interface.name}")
            self._used.remove(interface.address)

    def add_service_address(self, address: str) -> None:
        """Let this process listen at the address of a Service."""
        _configure(f"address replace {address} dev lo {self._address_flag}")

    def _address_command(self, address: str, link: str) -> str:
        return f"address add {address}/{self._pod_range.prefixlen} dev {link} {self._address_flag}"


def _hardware_address(address: str) -> str:
    """Return the same one for each use of an address, so that no neighbour's cache is outdated."""
    return (b"\x02\x00" + ip_address(address).packed[-4:]).hex(":")


def _configure(*commands: str, namespace: str | None = None) -> None:
    options = ("-netns", namespace) if namespace else ()
    script = "".join(f"{command}\n" for command in commands)
    Program.run(["ip", *options, "-batch", "-"], input=script, text=True, check=True)
