"""What runs inside the cluster's namespaces: the control plane, and stand-ins for all else.

The stand-ins replace the kubelets, the container runtime, the network plugin, kube-proxy, CoreDNS
and a driver for volumes. They enforce no limit of memory, no seccomp profile and no NetworkPolicy.
If a pod needs something else that they lack, or one of them fails, the cluster ends with an error.
"""

import json
from dataclasses import asdict, dataclass

READY_LINE = "the cluster runs"
POWER_ANNOTATION = "stand-in.example.com/power"
RESERVED_NODE = "reserved"
"""A further node with a taint. It runs only pods that name it, so no step disturbs these."""


@dataclass(frozen=True)
class Settings:
    """What differs between clusters.

    Attributes:
        nodes: how many nodes the scheduler may use.
        ip_version: 4 or 6. Pods and Services have no address of the other version.
        has_local_volumes: whether a volume stays on the node on which it was first used.
    """

    nodes: int = 3
    ip_version: int = 4
    has_local_volumes: bool = False

    def to_json(self) -> str:
        """Return the argument for `python -m harness.kubernetes.stand_ins`."""
        return json.dumps(asdict(self))
