"""Where the files of a cluster are."""

from pathlib import Path

from harness.pages.markdown import ROOT

BUILD = ROOT / "build/kubernetes"
PROGRAMS = BUILD / "control-plane/bin"
LOGS = BUILD / "logs"

MEMORY = Path("/run")
"""In the cluster's mount namespace, a file system in memory. It ends with the cluster."""

OPERATOR_HOME = MEMORY / "operator"
"""Where the guide's commands are typed. It has a copy of deploy/."""

KUBECONFIG = OPERATOR_HOME / ".kube/config"


def container_log(logs: Path, namespace: str, pod: str, container: str) -> Path:
    """Return the file with the output of a container, and of earlier ones with its name."""
    return logs / f"{namespace}_{pod}_{container}.log"
