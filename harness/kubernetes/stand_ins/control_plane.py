"""Start the real etcd, API server, controller manager and scheduler."""

import json
import secrets
import ssl
import time
from pathlib import Path

import trustme

from harness.kubernetes.places import KUBECONFIG, MEMORY, PROGRAMS
from harness.kubernetes.stand_ins.api import Api
from harness.kubernetes.stand_ins.network import Network
from harness.kubernetes.stand_ins.running import TICK_SECONDS, spawn
from harness.processes.program import Program

_DIRECTORY = MEMORY / "control-plane"
# Every pod must meet the strictest standard of Pod Security.
_ADMISSION = """
apiVersion: apiserver.config.k8s.io/v1
kind: AdmissionConfiguration
plugins:
  - name: PodSecurity
    configuration:
      apiVersion: pod-security.admission.config.k8s.io/v1
      kind: PodSecurityConfiguration
      defaults: {enforce: restricted, warn: restricted}
"""


class ControlPlane:
    """Its programs, their files, and the operator's configuration for kubectl and helm."""

    def __init__(self, network: Network, logs: Path) -> None:
        self._network = network
        self._logs = logs
        self._token = secrets.token_hex(16)
        self._authority = trustme.CA()
        self._certificate = self._authority.issue_cert(
            network.gateway, network.api_service_address, "kubernetes.default.svc"
        )
        host = f"[{network.gateway}]" if ":" in network.gateway else network.gateway
        self._url = f"https://{host}:6443"

    def start(self) -> Api:
        """Start the programs, and return a client once the API server is ready."""
        self._write_files()
        self._start("etcd", "--data-dir=etcd", "--logger=zap", "--log-level=warn")
        self._start(
            "kube-apiserver",
            "--etcd-servers=http://127.0.0.1:2379",
            f"--bind-address={self._network.gateway}",
            f"--advertise-address={self._network.gateway}",
            f"--service-cluster-ip-range={self._network.service_range}",
            "--tls-cert-file=server.crt",
            "--tls-private-key-file=server.key",
            "--token-auth-file=tokens.csv",
            "--authorization-mode=RBAC",
            "--admission-control-config-file=admission.yaml",
            "--service-account-key-file=server.key",
            "--service-account-signing-key-file=server.key",
            "--service-account-issuer=https://kubernetes.default.svc",
            "--kubelet-preferred-address-types=InternalIP",
            # Pass the WebSocket of `kubectl exec` on, because the stand-in speaks no SPDY.
            "--feature-gates=TranslateStreamCloseWebsocketRequests=false",
        )
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._authority.configure_trust(context)
        api = Api(self._url, self._token, context)
        _wait_for(api, "/readyz")
        common = (f"--kubeconfig={KUBECONFIG}", "--leader-elect=false", "--secure-port=0")
        self._start("kube-controller-manager", *common, "--root-ca-file=ca.crt")
        self._start("kube-scheduler", *common)
        api.start_watching()
        return api

    def wait_until_pods_are_admitted(self, api: Api) -> None:
        """Wait for the account that the controller manager creates, and that each pod needs."""
        _wait_for(api, "/api/v1/namespaces/default/serviceaccounts/default")

    def server_context(self) -> ssl.SSLContext:
        """Return what a kubelet needs to serve the API server."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self._certificate.configure_cert(context)
        return context

    def _write_files(self) -> None:
        _DIRECTORY.mkdir()
        self._authority.cert_pem.write_to_path(_DIRECTORY / "ca.crt")
        self._certificate.cert_chain_pems[0].write_to_path(_DIRECTORY / "server.crt")
        self._certificate.private_key_pem.write_to_path(_DIRECTORY / "server.key")
        (_DIRECTORY / "tokens.csv").write_text(f"{self._token},admin,admin,system:masters\n")
        (_DIRECTORY / "admission.yaml").write_text(_ADMISSION)
        cluster = {"server": self._url, "certificate-authority": str(_DIRECTORY / "ca.crt")}
        configuration = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "admin", "user": {"token": self._token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
            "current-context": "test",
        }
        KUBECONFIG.parent.mkdir()
        KUBECONFIG.touch(0o600)
        KUBECONFIG.write_text(json.dumps(configuration))

    def _start(self, name: str, *arguments: str) -> None:
        log = self._logs / f"{name}.log"
        program = Program([PROGRAMS / name, *arguments], cwd=_DIRECTORY, env={}, log=log)
        spawn(_fail_at_end, program)


def _fail_at_end(program: Program) -> None:
    code = program.wait()
    raise RuntimeError(f"{program.args[0]} has ended with {code}: see {program.log}")


def _wait_for(api: Api, path: str) -> None:
    while not api.answers(path):
        time.sleep(TICK_SECONDS)
