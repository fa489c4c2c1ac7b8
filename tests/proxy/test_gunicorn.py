"""The files in deploy/gunicorn: a real nginx ends TLS and passes on to the Django project.

Neither systemd nor Kubernetes runs here. The tests take commands, variables and probes from the
unit and the manifest, and start them as local processes on 127.0.0.1 to 127.0.0.3.
"""

import re
import shlex
import shutil
import signal
import ssl
import sys
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import httpx
import pytest
import trustme
import yaml

from harness.pages import ROOT, Terminal, block
from harness.servers.proxies import Proxy, Upstream
from harness.waiting import wait_until

MANIFESTS = "deploy/kubernetes/README.md"
PAGE = "docs/deploy/systemd.md"
FILES = ROOT / "deploy/gunicorn"
HOSTS = ("10.0.0.1", "10.0.0.2", "10.0.0.3")
SOCKET = "unix:/run/rafthttp/gunicorn.sock"


class Site:
    """Three hosts, each with its own nginx and gunicorn."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self.directory, self.stack = directory, stack
        self.proxies: list[Proxy] = []
        (directory / "deploy").symlink_to(ROOT / "deploy")
        (directory / "program").mkdir()
        (directory / "program/bin").symlink_to(Path(sys.executable).parent)
        shutil.copytree(ROOT / "examples/django_project", directory / "program/app")
        places = {"/etc/": f"{directory}/etc/", "/opt/rafthttp": f"{directory}/program"}
        self.terminal = stack.enter_context(Terminal(directory, places | {":443": ":8001"}))
        self.terminal.environment["DJANGO_ALLOWED_HOSTS"] = self.terminal.local(",".join(HOSTS))
        self.terminal.run("$ mkdir -p /etc/nginx/tls /etc/rafthttp")
        self.terminal.run("$ rafthttp secret /etc/rafthttp/secret")
        tls, authority = directory / "etc/nginx/tls", trustme.CA()
        certificate = authority.issue_cert(*map(self.terminal.local, HOSTS))
        authority.cert_pem.write_to_path(tls / "ca.crt")
        certificate.cert_chain_pems[0].write_to_path(tls / "tls.crt")
        certificate.private_key_pem.write_to_path(tls / "tls.key")
        trusting = ssl.create_default_context(cafile=tls / "ca.crt")
        self.http = stack.enter_context(httpx.Client(verify=trusting, trust_env=False, timeout=30))

    def start(self, host: str, variables: dict[str, str], command: str, bind: str = SOCKET) -> None:
        """Start nginx and gunicorn. Their paths below /run and /data become the host's own."""
        own = self.directory / f"host{host[-1]}"
        (own / "run/rafthttp").mkdir(parents=True)

        def local(text: str) -> str:
            text = text.replace(SOCKET, bind).replace("listen 443", f"listen {host}:443")
            return re.sub(r"/(?=run/|data/)", f"{own}/", text)

        upstream = Upstream("site", self.terminal.local(f"{host}:443"), "")
        configuration = self.terminal.local(local((FILES / "nginx.conf").read_text()))
        self.proxies.append(Proxy("nginx", own / "nginx", configuration, [upstream], {}))
        self.stack.callback(self.proxies[-1].close)
        self.proxies[-1].start()
        assignments = shlex.join(f"{name}={value}" for name, value in variables.items())
        command = command.replace("--workers 4", "--workers 2")  # they start sooner
        self.terminal.start(local(f"-C /opt/rafthttp/app {assignments} {command}"))

    def request(self, method: str, host: str, path: str, **options: Any) -> httpx.Response:
        url = self.terminal.local(f"https://{host}:443") + path
        return self.http.request(method, url, **options)

    def wait_for(self, path: str) -> None:
        def answers() -> bool:
            with suppress(httpx.TransportError):
                return all(self.request("GET", host, path).is_success for host in HOSTS)
            return False

        wait_until(answers, path)

    def sell(self, row: str) -> None:
        """Book through every host, between requests for /raft on nginx's kept connections."""
        for number, host in enumerate(HOSTS * 4):
            assert self.request("GET", host, "/raft/healthz").status_code == 200
            assert self.request("POST", host, f"/seats/{row}{number}?user=ada").status_code == 200
            other = HOSTS[(number + 1) % 3]
            assert self.request("POST", other, f"/seats/{row}{number}?user=bob").status_code == 409


@pytest.fixture
def site() -> Iterator[Site]:
    # The path of a Unix socket has at most 107 bytes, which `tmp_path` may exceed.
    with TemporaryDirectory() as directory, ExitStack() as stack:
        yield Site(Path(directory), stack)


def read_unit(name: str, host: str) -> tuple[dict[str, str], str]:
    """Return the variables that systemd gives a unit, and its command."""
    unit = (FILES / f"{name}.service").read_text().replace("%t", "/run").replace("%S", "/data")
    unit = unit.replace("%C", "/data/cache")

    def values(key: str) -> list[str]:
        return re.findall(rf"^{key}=(.*)", unit, re.MULTILINE)

    for credential, source in (value.split(":") for value in values("LoadCredential")):
        unit = unit.replace(f"%d/{credential}", source)
    assert values("EnvironmentFile") == ["/etc/rafthttp/environment"]
    assert values("RuntimeDirectory") == [name]
    assert values("User") == values("StateDirectory") == ["rafthttp"]
    file = block(PAGE, "RAFTHTTP_ADDRESS=https").replace(HOSTS[0], host, 1)
    variables = dict(line.split("=") for line in (*values("Environment"), *file.split()))
    return variables, values("ExecStart")[0]


def check_strangers_are_refused(site: Site) -> None:
    upgrade = {"Upgrade": "raft", "Connection": "upgrade"}
    for host in HOSTS:
        for answer in (
            site.request("GET", host, "/raft", headers=upgrade),
            site.request("POST", host, "/raft?id=stranger&address=127.0.0.1:1"),
            site.request("POST", host, "/raft?op=call", content=b"x" * 2_000_000),
        ):
            assert answer.status_code == 403, answer.text
            assert site.request("GET", host, "/seats").status_code == 200


def test_the_unit_serves_by_a_unix_socket_and_by_tcp_and_survives_reloads(site: Site) -> None:
    terminal = site.terminal
    *install, enable, _, probe = block(PAGE, "systemctl reload nginx").splitlines()
    terminal.run("\n".join(install))
    for unit in (site.directory / "etc/systemd/system").glob("*.service"):
        unit.write_text(terminal.local(unit.read_text()))
    assert (
        terminal.run("$ systemd-analyze verify --recursive-errors=no /etc/systemd/system/*.service")
        == ""
    )
    terminal.run(enable.replace("--now", f"--root {site.directory}"))
    for host, bind in zip(HOSTS, (SOCKET, SOCKET, f"{HOSTS[2]}:8000"), strict=True):
        site.start(host, *read_unit("rafthttp", host), bind)
    terminal.run(probe)
    site.wait_for("/raft/readyz")
    site.sell("A")
    check_strangers_are_refused(site)

    site.proxies[0].reload()
    terminal.servers[1].send_signal(signal.SIGHUP)
    wait_until(lambda: terminal.servers[1].output().count("Worker exiting") == 2, "new workers")
    site.wait_for("/raft/readyz")
    site.sell("B")
    assert len(site.request("GET", HOSTS[2], "/seats").json()) == 24

    variables, command = read_unit("rafthttp-worker", HOSTS[0])
    assignments = shlex.join(f"{name}={value}" for name, value in variables.items())
    assignments = assignments.replace("=/data/", f"={site.directory}/host1/data/")
    worker = terminal.start(f"-C /opt/rafthttp/app {assignments} {command}")
    worker.wait_for(terminal.local(f"{HOSTS[0]}:443 (worker "))  # it has the id from its member


def manifest() -> dict[str, Any]:
    objects = yaml.safe_load_all((FILES / "kubernetes.yaml").read_text())
    return {f"{one['kind']}/{one['metadata']['name']}": one["spec"] for one in objects}


def test_the_manifest_is_valid_and_gets_its_files_from_the_commands_of_the_page() -> None:
    with Terminal(ROOT) as terminal:
        checked = terminal.run("$ kubernetes-validate --strict deploy/gunicorn/kubernetes.yaml")
    assert checked.count(" passed for resource ") == len(manifest()), checked
    members = manifest()["StatefulSet/rafthttp"]
    assert manifest()[f"Service/{members['serviceName']}"]["publishNotReadyAddresses"]
    pod, commands = members["template"]["spec"], block(MANIFESTS, "rafthttp-nginx")
    created = re.findall(r"create (?:secret generic|configmap) (\S+) (.*)", commands)
    files = {name: re.findall(r"--from-file=(?:\S+/)?(\S+)", flags) for name, flags in created}
    sources = {
        one["name"]: one.get("secret", {}).get("secretName") or one.get("configMap", {}).get("name")
        for one in pod["volumes"]
    }
    mounted = {
        f"{mount['mountPath']}/{file}"
        for container in (*pod["initContainers"], *pod["containers"])
        for mount in container["volumeMounts"]
        for file in files.get(sources.get(mount["name"]), ())
    }
    needed = set(re.findall(r"ssl_certificate\S* +(\S+);", (FILES / "nginx.conf").read_text()))
    needed |= {
        one["value"] for one in pod["containers"][0]["env"] if one["name"].endswith(("FILE", "CA"))
    }
    assert mounted >= {*needed, "/etc/nginx/conf.d/nginx.conf"}


@pytest.mark.soak
@pytest.mark.parametrize("worker", ["gthread", "sync", "gevent"])
def test_the_manifest_starts_a_cluster(site: Site, worker: str) -> None:
    container = manifest()["StatefulSet/rafthttp"]["template"]["spec"]["initContainers"][1]
    command = shlex.join(container["command"])
    if worker != "gthread":
        command += f" --threads 1 --worker-class {worker}"
    site.terminal.replace = {
        "=/secrets/": "=/etc/rafthttp/",
        "=/authority/": "=/etc/nginx/tls/",
        **{f"rafthttp-{number}.rafthttp-members": host for number, host in enumerate(HOSTS)},
        **site.terminal.replace,
    }
    for number, host in enumerate(HOSTS):
        pod = f"rafthttp-{number}"
        variables = {
            one["name"]: one.get("value", pod).replace("$(RAFTHTTP_ID)", pod)
            for one in container["env"]
        }
        variables["RAFTHTTP_URL"] = variables["RAFTHTTP_URL"].replace(
            "$(RAFTHTTP_ADDRESS)", variables["RAFTHTTP_ADDRESS"]
        )
        site.start(host, variables, command)
    for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
        assert (
            container[probe]["httpGet"] | {"port": 443, "scheme": "HTTPS"}
            == container[probe]["httpGet"]
        )
        site.wait_for(container[probe]["httpGet"]["path"])
    site.sell("A")
    in_last_pod = shlex.join(f"{name}={value}" for name, value in variables.items())
    site.terminal.run(f"$ until env {in_last_pod} rafthttp status; do :; done\n3 of 3 voters\n")
    site.terminal.run(f"$ env {in_last_pod} rafthttp backup backup.tar.gz\nWrote backup.tar.gz\n")
    check_strangers_are_refused(site)
