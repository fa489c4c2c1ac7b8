"""The files in deploy/: checked by their own tools, and run as far as one machine allows.

Neither systemd, Kubernetes nor Docker runs here. The tests read commands, variables, files and
probes from deploy/, and start them as local processes on 127.0.0.1 to 127.0.0.3.
`make test-deploy` runs them under systemd and Docker.
"""

import re
import shlex
import shutil
import sys
from pathlib import Path
from string import Template
from typing import Any

import httpx
import pytest
import yaml

from harness.pages import Terminal, block, blocks
from harness.pages.markdown import ROOT
from harness.processes.program import Program
from harness.waiting import TIMEOUT_SECONDS
from rafthttp.node.member_process.guard import END_SECONDS
from rafthttp.node.supervision.supervisor import _COMMAND_STOP_SECONDS
from rafthttp.node.supervision.task_supervisor import _END_SECONDS

SYSTEMD = "docs/deploy/systemd.md"
KUBERNETES = "docs/deploy/kubernetes.md"
WITHOUT_HELM = "deploy/kubernetes/README.md"
COMPOSE = "docs/deploy/compose.md"
KEY_VALUE = "docs/embed/key-value.md"
MEMBER_MANIFEST = "deploy/celery/kubernetes.yaml"
SERVICE_MANIFEST = "deploy/kubernetes/cluster.yaml"
HOSTS = ("10.0.0.1", "10.0.0.2", "10.0.0.3")


def assignments(variables: dict[str, str]) -> str:
    return shlex.join(f"{name}={value}" for name, value in variables.items())


def write(terminal: Terminal, tokens: Path, *, application: bool) -> int:
    """Write what can be written only once, and return the status."""
    method, path = ("POST", "seats/A1?user=ann") if application else ("PUT", "kv/A1")
    headers = {"Authorization": f"Bearer {tokens.read_text().strip()}", "If-None-Match": "*"}
    url = terminal.local(f"http://10.0.0.3:8101/{path}")
    return httpx.request(method, url, headers=headers, timeout=30, trust_env=False).status_code


def start_unit(terminal: Terminal, unit: str, host: str, more_variables: str = "") -> Program:
    """Start the command of a unit with the variables and credentials that systemd gives it."""
    own = terminal.directory / f"host{host[-1]}"
    own.mkdir(exist_ok=True)

    def values(key: str) -> list[str]:
        return re.findall(rf"^{key}=(.*)", re.sub("%[SCd]", str(own), unit), re.MULTILINE)

    for name, source in (value.split(":") for value in values("LoadCredential")):
        if not (own / name).exists():  # another unit of this host may be reading it
            shutil.copy(terminal.local(source), own / name)
    assert values("EnvironmentFile")[-1] == "/etc/rafthttp/environment"
    file = block(SYSTEMD, "RAFTHTTP_ID=").replace("n1", f"n{host[-1]}").replace(HOSTS[0], host, 1)
    file += more_variables
    variables = dict(line.split("=") for line in (*values("Environment"), *file.split()))
    assert variables["RAFTHTTP_DATA_DIR"] == str(own / values("StateDirectory")[0])
    line = Template(values("ExecStart")[-1]).substitute(variables).replace("0.0.0.0", host)
    directory = ["/", *values("WorkingDirectory")][-1]
    return terminal.start(f"-C {directory} {assignments(variables)} {line}")


@pytest.mark.parametrize("application", [False, pytest.param(True, marks=pytest.mark.soak)])
def test_the_unit_starts_a_cluster(tmp_path: Path, application: bool) -> None:
    if shutil.which("systemd-analyze") is None:
        pytest.skip("systemd is not installed")
    for name in ("deploy", "examples"):
        (tmp_path / name).symlink_to(ROOT / name)
    places = {"/etc/": f"{tmp_path}/etc/", "/opt/rafthttp": f"{tmp_path}/program"}
    places["/opt/python3.15"] = sys.base_prefix
    with Terminal(tmp_path, places) as terminal:
        if application:  # only `make soak` has the time to install packages
            terminal.run(
                block(SYSTEMD, "-m venv /opt/rafthttp").replace("'.[", f"fastapi '{ROOT}[")
            )
            terminal.run(block(SYSTEMD, "application.conf"))
        else:
            (tmp_path / "program").symlink_to(sys.prefix)
            terminal.run(block(KEY_VALUE, "rafthttp.service"))
        terminal.run(block(SYSTEMD, "rafthttp secret"))
        files = sorted(one for one in (tmp_path / "etc/systemd").rglob("*") if one.is_file())
        unit = "".join(file.read_text() for file in files if "worker" not in file.name)
        for file in files:
            file.write_text(terminal.local(file.read_text()))
        verify = "$ systemd-analyze verify --recursive-errors=no /etc/systemd/system/*.service"
        assert terminal.run(verify) == ""
        terminal.run(block(SYSTEMD, "systemctl enable").replace("--now", f"--root {tmp_path}"))
        for host in HOSTS:
            start_unit(terminal, unit, host)
        terminal.healthy(3, "/etc/rafthttp/secret")
        terminal.run(block(SYSTEMD, "rafthttp status"))
        assert write(terminal, tmp_path / "etc/rafthttp/tokens", application=application) < 300


LOCAL_READER = """
import sys, time
from rafthttp import Client
from rafthttp.client.features.cache import reader_of

with Client(sys.argv[1:]) as client:  # unlike a URL, a list never leads to the local socket
    pages = client.cache.namespace("pages", local_reads=True)
    pages.set("key", "value")
    while not reader_of(client.internals.get_background).find("pages", ["key"]):
        assert pages.get("key") == "value"
        time.sleep(0.01)
"""


@pytest.mark.skipif(sys.platform != "linux", reason="local reads need Linux")
def test_a_web_server_with_the_settings_for_its_own_user_reads_locally(tmp_path):
    (tmp_path / "deploy").symlink_to(ROOT / "deploy")
    (tmp_path / "reader.py").write_text(LOCAL_READER)
    places = {
        "/etc/": f"{tmp_path}/etc/",
        "/run/": f"{tmp_path}/runtime/",
        "/opt/rafthttp": sys.prefix,  # after /run/, which this path may contain
        "%t/": f"{tmp_path}/runtime/",
        "systemctl": "true",
    }
    with Terminal(tmp_path, places) as terminal:
        terminal.run(block(SYSTEMD, "rafthttp secret"))
        terminal.run(block(SYSTEMD, "reads.conf"))
        unit = (ROOT / "deploy/celery/rafthttp.service").read_text()
        unit += (tmp_path / "etc/systemd/system/rafthttp.service.d/reads.conf").read_text()
        start_unit(terminal, unit, HOSTS[0], "RAFTHTTP_MEMBERS=10.0.0.1:8101")
        terminal.ready("10.0.0.1:8101")
        web_unit = block(SYSTEMD, "User=shop")
        name, source = re.search(r"LoadCredential=(.*):(.*)", web_unit).groups()
        variables = re.findall(r"Environment=(.*)", web_unit.replace(f"%d/{name}", source))
        terminal.run(f"$ env {' '.join(variables)} python reader.py 10.0.0.1:8101")


def manifests(members: str = MEMBER_MANIFEST) -> dict[str, Any]:
    """Return all objects by the names that kubectl has for them."""
    files = (ROOT / members, ROOT / "deploy/kubernetes/restore.yaml")
    objects = [one for file in files for one in yaml.safe_load_all(file.read_text())]
    return {f"{one['kind'].lower()}/{one['metadata']['name']}": one for one in objects}


def test_the_manifests_are_valid_and_fit_together(tmp_path: Path) -> None:
    files = f"{ROOT}/{MEMBER_MANIFEST} {ROOT}/deploy/kubernetes/restore.yaml"
    with Terminal(tmp_path) as terminal:
        checked = terminal.run(f"$ kubernetes-validate --strict {files}")
    objects = manifests()
    assert checked.count(" passed for resource ") == len(objects), checked
    members = objects["statefulset/rafthttp"]["spec"]
    assert members["podManagementPolicy"] == "Parallel"
    assert members["updateStrategy"] == {"type": "OnDelete", "rollingUpdate": None}
    names = objects[f"service/{members['serviceName']}"]["spec"]
    assert names["publishNotReadyAddresses"]
    labels = members["template"]["metadata"]["labels"]
    assert names["selector"] == objects["service/rafthttp"]["spec"]["selector"] == labels
    assert objects["poddisruptionbudget/rafthttp"]["spec"]["selector"]["matchLabels"] == labels
    commands = "".join(blocks(WITHOUT_HELM, "console"))
    image = members["template"]["spec"]["containers"][0]["image"]
    assert image in block(KUBERNETES, "docker build")
    assert set(re.findall(r"\b(?:pod|statefulset)/\S+", commands)) <= set(objects)
    assert all((ROOT / file).is_file() for file in re.findall(r"-f (deploy/\S+)", commands))


KUBECTL = """#!/bin/sh
# A pod is not ready for as many calls of `wait` as the file `down` says.
echo "$*" >> calls
case $1 in
get) echo 3 ;;
delete) [ "$(cat down)" = 0 ] || echo "$2" >> unsafe; cat "$(basename "$2")" > down ;;
wait) left=$(cat down); [ "$left" = 0 ] || { echo $((left - 1)) > down; exit 1; } ;;
esac
"""


@pytest.mark.parametrize(
    ("down", "broken", "deleted"),
    [(0, None, 3), (5, None, 3), (1000, None, 0), (0, 0, 1), (0, 2, 3)],
)
def test_an_upgrade_deletes_no_pod_while_another_is_down(
    tmp_path: Path, down: int, broken: int | None, deleted: int
) -> None:
    (tmp_path / "deploy").symlink_to(ROOT / "deploy")
    (tmp_path / "down").write_text(str(down))
    for number in range(3):  # how long each new pod is not ready
        (tmp_path / f"rafthttp-{number}").write_text("1000" if number == broken else "2")
    for name, text in (("kubectl", KUBECTL), ("sleep", "#!/bin/sh\n")):
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o700)
    with Terminal(tmp_path) as terminal:
        terminal.environment["PATH"] = f"{tmp_path}:{terminal.environment['PATH']}"
        terminal.run(
            block(WITHOUT_HELM, "restart.sh"), exit_code=int(not deleted or broken is not None)
        )
    calls = (tmp_path / "calls").read_text().splitlines()
    pods = [f"pod/rafthttp-{number}" for number in range(3)]
    assert [call.split()[1] for call in calls if call.startswith("delete")] == pods[:deleted]
    assert {call.partition("--timeout=0 ")[2] for call in calls if "wait" in call} == {
        " ".join(pods)
    }
    assert not (tmp_path / "unsafe").exists()


class Pods:
    """Runs the containers of the manifests as local processes. Each volume is a directory."""

    def __init__(self, terminal: Terminal, manifest: str, *, application: bool = False) -> None:
        self.terminal = terminal
        self.namespace = "first"
        self.members = manifests(manifest)["statefulset/rafthttp"]["spec"]
        self.container = self.members["template"]["spec"]["containers"][0]
        if application:
            self.container |= yaml.safe_load(block(KUBERNETES, "app:node"))

    def line(self, pod: str, command: str) -> str:
        """Return a command with the variables, volumes and DNS names that it has in a pod."""
        container, claim = self.container, f"data-{pod}"
        if single := manifests().get(f"pod/{pod}"):
            container = single["spec"]["containers"][0]
            claim = single["spec"]["volumes"][0]["persistentVolumeClaim"]["claimName"]
        variables: dict[str, str] = {}
        for variable in container["env"]:
            value = variable.get("value", pod)
            variables[variable["name"]] = re.sub(r"\$\((\w+)\)", lambda m: variables[m[1]], value)
        variables["HOME"] = "~/"
        line = f"{assignments(variables)} {command}"
        volumes = {"data": f"~/{self.namespace}/{claim}", "secrets": ".", "tmp": "."}
        for mount in container["volumeMounts"]:
            line = line.replace(f"{mount['mountPath']}/", f"{volumes[mount['name']]}/")
        for number, host in enumerate(HOSTS):
            line = line.replace(f"rafthttp-{number}.{self.members['serviceName']}", host)
            if pod == f"rafthttp-{number}":
                line = line.replace("0.0.0.0", host).replace("localhost", host)
        return line

    def start(self) -> None:
        for number in range(self.members["replicas"]):
            command = shlex.join(self.container["command"])
            self.terminal.start(self.line(f"rafthttp-{number}", command))
        addresses = [f"{host}:{self.container['ports'][0]['containerPort']}" for host in HOSTS]
        for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
            self.terminal.ready(*addresses, path=self.container[probe]["httpGet"]["path"])
        self.terminal.healthy(3, "secret")

    def follow(self, code: str) -> None:
        """Run those commands of a block that do not only concern Kubernetes."""
        for step in re.split(r"^\$ ", code, flags=re.MULTILINE)[1:]:
            if inside := re.match(r"kubectl exec (?:-i )?(\S+) -- (.*)", step, re.DOTALL):
                self.terminal.run(f"$ env {self.line(inside[1], inside[2])}")
            elif MEMBER_MANIFEST in step:
                self.start()
            elif not step.startswith("kubectl"):
                self.terminal.run(f"$ {step}")

    def back_up_and_restore(self) -> None:
        self.follow(block(KUBERNETES, "rafthttp backup"))
        for server in self.terminal.servers:
            server.stop()
        self.namespace = "second"
        self.follow(block(WITHOUT_HELM, "rafthttp-restore -- rafthttp restore"))


def test_the_manifests_start_and_restore_members_without_an_application(tmp_path):
    (tmp_path / "tasks.py").write_text(CELERY_APPLICATION)
    with Terminal(tmp_path) as terminal:
        pods = Pods(terminal, MEMBER_MANIFEST)
        pods.follow(block(WITHOUT_HELM, "kubectl apply -f deploy/celery"))
        terminal.run("$ export RAFTHTTP_SECRET_FILE=secret")
        terminal.run("$ celery --app tasks --broker rafthttp://10.0.0.1:8101 call tasks.tick")
        pods.back_up_and_restore()
        queues = terminal.run("$ rafthttp queue list --url 10.0.0.3:8101")
        assert re.search(r"^celery/celery +1 ", queues, re.MULTILINE), queues


@pytest.mark.parametrize("application", [True, pytest.param(False, marks=pytest.mark.soak)])
def test_the_manifests_start_and_restore_a_cluster(tmp_path: Path, application: bool) -> None:
    shutil.copy(ROOT / "examples/seats.py", tmp_path / "app.py")
    with Terminal(tmp_path) as terminal:
        manifest = MEMBER_MANIFEST if application else SERVICE_MANIFEST
        pods = Pods(terminal, manifest, application=application)
        pods.follow(block(WITHOUT_HELM, "kubectl apply -f deploy/celery"))
        assert write(terminal, tmp_path / "tokens", application=application) < 300
        pods.back_up_and_restore()
        assert write(terminal, tmp_path / "tokens", application=application) in {409, 412}


@pytest.mark.gate
@pytest.mark.parametrize("folder", ["gunicorn", "systemd"])
def test_the_unit_of_the_tasks_fits_that_of_the_member(folder: str) -> None:
    def read_settings(*patterns: str) -> dict[str, str]:
        files = [file for pattern in patterns for file in (ROOT / "deploy" / folder).glob(pattern)]
        text = "".join(file.read_text() for file in files)
        return dict(re.findall(r"^(?:Environment=)?(\w+)=(.*)", text, re.MULTILINE))

    member = read_settings("rafthttp.service", "application.conf")
    worker = read_settings("rafthttp-worker.service")
    for name in ("User", "StateDirectory", "RAFTHTTP_DATA_DIR", "EnvironmentFile"):
        assert worker[name] == member[name]
    assert worker["ExecStart"].split()[2] == member["ExecStart"].split()[2]
    assert member["RAFTHTTP_RUN_TASKS"] == "0"
    assert "rafthttp-worker.service" in member["Wants"]
    assert int(worker["TimeoutStopSec"]) >= int(worker["RAFTHTTP_TASK_STOP_TIMEOUT"]) + _END_SECONDS


@pytest.mark.gate
def test_all_units_run_as_the_static_user_that_the_page_creates(tmp_path):
    if shutil.which("systemd-sysusers") is None:
        pytest.skip("systemd is not installed")
    (tmp_path / "deploy").symlink_to(ROOT / "deploy")
    places = {
        "/etc/": f"{tmp_path}/etc/",
        "systemd-sysusers": f"systemd-sysusers --dry-run --root {tmp_path}",
    }
    with Terminal(tmp_path, places) as terminal:
        assert "Creating user 'rafthttp'" in terminal.run(block(SYSTEMD, "systemd-sysusers"))
    units = list((ROOT / "deploy").glob("*/*.service"))
    assert units
    for unit in units:
        lines = set(unit.read_text().splitlines())
        state = "rafthttp-backups" if unit.stem == "rafthttp-backup" else "rafthttp"
        assert {"User=rafthttp", f"StateDirectory={state}", "ProtectSystem=strict"} <= lines, unit
        assert not any(line.startswith("DynamicUser") for line in lines), unit


@pytest.mark.gate
@pytest.mark.parametrize("file", ["celery/kubernetes.yaml", "gunicorn/kubernetes.yaml"])
def test_the_grace_period_outlasts_the_stops_of_all_containers(file):
    members = next(yaml.safe_load_all((ROOT / "deploy" / file).read_text()))
    pod = members["spec"]["template"]["spec"]
    seconds_by_name = {
        "member": _COMMAND_STOP_SECONDS + END_SECONDS,
        "worker": _END_SECONDS,
        "nginx": 0,
    }
    stop_seconds = 0
    for container in (*pod["containers"], *pod.get("initContainers", ())):
        stop_seconds += seconds_by_name[container["name"]]
        if "lifecycle" in container:
            stop_seconds += container["lifecycle"]["preStop"]["sleep"]["seconds"]
        for variable in container.get("env", ()):
            if variable["name"] == "RAFTHTTP_TASK_STOP_TIMEOUT":
                stop_seconds += int(variable["value"])
    assert pod["terminationGracePeriodSeconds"] > stop_seconds


@pytest.mark.gate
@pytest.mark.parametrize("file", ["systemd/application.conf", "gunicorn/rafthttp.service"])
def test_the_stop_timeout_outlasts_the_web_server_and_the_member(file):
    (seconds,) = re.findall(r"(?m)^TimeoutStopSec=(.*)", (ROOT / "deploy" / file).read_text())
    assert int(seconds) > _COMMAND_STOP_SECONDS + END_SECONDS


CELERY_APPLICATION = """
from celery import Celery

app = Celery("tasks")
app.conf.broker_transport = "rafthttp.contrib.celery:Transport"
app.conf.worker_concurrency = 1
app.conf.beat_schedule = {"tick": {"task": "tasks.tick", "schedule": 1}}


@app.task
def tick():
    return "the scheduled task has run"
"""


def stop_main_processes(*servers):
    """Send TERM to each main process in turn, as systemd and Docker do, and expect a clean end."""
    for server in servers:
        server.terminate()
        assert server.wait(TIMEOUT_SECONDS) == 0, server.output()


def test_the_units_for_celery_run_a_scheduled_task(tmp_path):
    if shutil.which("systemd-analyze") is None:
        pytest.skip("systemd is not installed")
    (tmp_path / "deploy").symlink_to(ROOT / "deploy")
    (tmp_path / "tasks.py").write_text(CELERY_APPLICATION)
    places = {
        "/etc/": f"{tmp_path}/etc/",
        "/opt/rafthttp/app": str(tmp_path),
        "/opt/rafthttp": sys.prefix,
    }
    with Terminal(tmp_path, places) as terminal:
        terminal.run(block(SYSTEMD, "rafthttp secret"))
        terminal.run(block(SYSTEMD, "celery/rafthttp.service"))
        terminal.run(block(SYSTEMD, "celery-beat").replace("--now", f"--root {tmp_path}"))
        units = {}
        for file in (tmp_path / "etc/systemd/system").glob("*.service"):
            units[file.stem] = file.read_text()
            file.write_text(terminal.local(units[file.stem]))
        verify = "$ systemd-analyze verify --recursive-errors=no /etc/systemd/system/*.service"
        assert terminal.run(verify) == ""
        members = [start_unit(terminal, units["rafthttp"], host) for host in HOSTS]
        terminal.healthy(3, "/etc/rafthttp/secret")
        urls = block(SYSTEMD, "CELERY_BROKER_URL")
        worker = start_unit(terminal, units["celery-worker"], HOSTS[0], urls)
        beat = start_unit(terminal, units["celery-beat"], HOSTS[1], urls)
        worker.wait_for("the scheduled task has run")
        stop_main_processes(beat, worker, *members)


def test_compose_accepts_its_file_and_the_services_run_a_scheduled_task(tmp_path):
    if shutil.which("docker-compose") is None:
        pytest.skip("docker-compose is not installed")
    (tmp_path / "deploy").symlink_to(ROOT / "deploy")
    (tmp_path / "tasks.py").write_text(CELERY_APPLICATION)
    services = yaml.safe_load((ROOT / "deploy/celery/compose.yaml").read_text())["services"]
    places = {
        "docker compose": "docker-compose",
        "${APP_HOME:-/tmp}": "~/",
        "=/data/": "=~/data/",
        "=/reads": "=~/reads",
        "/run/secrets/": "~/rafthttp-secrets/",
        "member:8101": "localhost:8101",
        "0.0.0.0": "127.0.0.1",
    }
    with Terminal(tmp_path, places) as terminal:

        def start_service(name):
            service = services[name]
            variables = assignments(service["environment"])
            assert re.findall(r"/run/secrets/(\S+)", variables) == service["secrets"]
            return terminal.start(f"{variables} {shlex.join(service['command'])}")

        terminal.run(block(COMPOSE, "COMPOSE_PROJECT_NAME"))
        terminal.run(block(COMPOSE, "compose config"))
        health_check = f"$ {shlex.join(services['member']['healthcheck']['test'][1:])}"
        terminal.run(health_check, exit_code=1)
        member = start_service("member")
        terminal.ready("127.0.0.1:8101")
        terminal.run(health_check)
        terminal.run("$ test -S ~/reads/reads.sock")
        worker = start_service("worker")
        beat = start_service("beat")
        worker.wait_for("the scheduled task has run")
        stop_main_processes(beat, worker, member)
