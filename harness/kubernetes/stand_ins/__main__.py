"""Run a cluster until the input ends. `Cluster` starts this as the first process of namespaces."""

import json
import os
import shutil
import sys
from pathlib import Path
from string import ascii_lowercase

from harness.kubernetes.places import MEMORY, OPERATOR_HOME
from harness.kubernetes.stand_ins import READY_LINE, RESERVED_NODE, Settings
from harness.kubernetes.stand_ins.control_plane import ControlPlane
from harness.kubernetes.stand_ins.kubelet import Kubelet
from harness.kubernetes.stand_ins.names import NameServer
from harness.kubernetes.stand_ins.network import Network
from harness.kubernetes.stand_ins.provisioner import Provisioner
from harness.kubernetes.stand_ins.running import note, run, spawn
from harness.kubernetes.stand_ins.services import ServiceProxy
from harness.kubernetes.stand_ins.streams import serve_streams
from harness.pages.markdown import ROOT


def start(logs: Path, settings: Settings) -> None:
    """Start the control plane and all stand-ins."""
    os.umask(0o022)
    run("mount", "-t", "tmpfs", "-o", "mode=755", "cluster", MEMORY)
    shutil.copytree(ROOT / "deploy", OPERATOR_HOME / "deploy")
    network = Network(settings.ip_version)
    control_plane = ControlPlane(network, logs)
    api = control_plane.start()
    names = [*(f"node-{letter}" for letter in ascii_lowercase[: settings.nodes]), RESERVED_NODE]
    kubelets = [Kubelet(name, api, network, logs) for name in names]
    for kubelet in kubelets:
        spawn(kubelet.serve)
    spawn(serve_streams, kubelets, network.gateway, control_plane.server_context())
    spawn(NameServer(api, network).serve)
    spawn(ServiceProxy(api, network).serve)
    spawn(Provisioner(api, settings.has_local_volumes).serve)
    control_plane.wait_until_pods_are_admitted(api)
    note(READY_LINE)


if __name__ == "__main__":
    if os.getpid() != 1:
        sys.exit("This would change the machine's mounts and network. Start it with `Cluster`.")
    spawn(start, Path(sys.argv[1]), Settings(**json.loads(sys.argv[2])))
    sys.stdin.read()
    os._exit(0)
