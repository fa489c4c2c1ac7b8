"""The nightly backup of deploy/ with real members. Its commands run without systemd and Docker."""

import re
import shlex
import shutil
import sys
from pathlib import Path
from string import Template

import pytest
import yaml

from harness.pages import ROOT, Terminal, block

BACKUP = "docs/operate/backups.md"
COMPOSE = "docs/deploy/compose.md"
SYSTEMD = "docs/deploy/systemd.md"
TUTORIAL = "docs/start/celery.md"
HOSTS = (1, 2, 3)

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the files are for Linux")


@pytest.fixture
def terminal(tmp_path):
    (tmp_path / "deploy").symlink_to(ROOT / "deploy")
    (tmp_path / "program/app").mkdir(parents=True)
    (tmp_path / "program/bin").symlink_to(Path(sys.executable).parent)
    places = {
        "/etc/": "~/settings/",
        "/opt/rafthttp": "~/program",
        "/var/lib/": "~/state1/",
        "systemctl": "true",
        "docker compose": "docker-compose",
    }
    with Terminal(tmp_path, places) as terminal:
        terminal.run(block(BACKUP, "rafthttp-backup.timer"))
        yield terminal


def command_of(unit, host, **more_variables):
    """Return a unit's command with its variables. All hosts share the disk for backups."""
    text = (ROOT / f"deploy/{unit}.service").read_text()
    places = {
        "%S/rafthttp-backups": "/var/lib/rafthttp-backups",
        "%S": f"~/state{host}",
        "%C": "~/cache",
        "%d": "/etc/rafthttp",
        "%H": f"host{host}",
    }
    for specifier, place in places.items():
        text = text.replace(specifier, place)
    file = block(SYSTEMD, "RAFTHTTP_ID=") + block(SYSTEMD, "CELERY_BROKER_URL")
    file = file.replace("n1", f"n{host}").replace("10.0.0.1", f"10.0.0.{host}", 1)
    lines = re.findall(r"(?m)^Environment=(.*)", text) + file.split()
    variables = dict(line.split("=") for line in lines) | more_variables
    command = Template(re.search(r"(?m)^ExecStart=(.*)", text)[1]).substitute(variables)
    assignments = shlex.join(f"{name}={value}" for name, value in variables.items())
    return f"env -C /opt/rafthttp/app {assignments} {command}"


def start_members(terminal):
    members = [terminal.start(command_of("celery/rafthttp", host)) for host in HOSTS]
    terminal.healthy(3, "/etc/rafthttp/secret")
    return members


def back_up(terminal, host, keep, exit_code=0):
    command = command_of("backup/rafthttp-backup", host, BACKUP_KEEP=keep)
    return terminal.run(f"$ {command}", exit_code=exit_code)


def test_systemd_accepts_the_service_and_its_timer(terminal):
    if shutil.which("systemd-analyze") is None:
        pytest.skip("systemd is not installed")
    verify = "$ systemd-analyze verify --recursive-errors=no /etc/systemd/system/*"
    assert terminal.run(verify) == ""


@pytest.mark.parametrize("keep", ["0", "-1", "", "seven"])
def test_a_wrong_number_of_files_is_refused(terminal, keep):
    assert "must be 1 or more" in back_up(terminal, 1, keep, exit_code=2)


def test_a_celery_site_of_three_members_is_backed_up_and_restored(terminal, tmp_path):
    terminal.run(block(SYSTEMD, "rafthttp secret"))
    variables = block(SYSTEMD, "RAFTHTTP_ID=") + block(SYSTEMD, "CELERY_BROKER_URL")
    (tmp_path / "settings/rafthttp/environment").write_text(terminal.local(variables))
    (tmp_path / "program/app/tasks.py").write_text(terminal.local(block(TUTORIAL, "def add")))
    members = start_members(terminal)
    terminal.run(block(SYSTEMD, "rafthttp status"))
    send_task = block(SYSTEMD, "add.delay").replace("python", sys.executable)
    terminal.run(send_task.replace(".get(timeout=30)", "").replace("sum: 5", ""))

    backups = tmp_path / "state1/rafthttp-backups"
    back_up(terminal, 2, keep="1")
    (of_other_host,) = backups.glob("host2/*/*")
    directory = backups / "host1" / of_other_host.parent.name
    directory.mkdir(parents=True)
    old = directory / "2001-01-01T03-00-00Z.tar.gz"
    of_wrong_clock = directory / "2999-01-01T03-00-00Z.tar.gz"
    foreign = {directory / "2000.tar.gz", directory / "kept.tar.gz", backups / "host1/new.tar.gz"}
    for path in (old, of_wrong_clock, *foreign):
        path.touch()
    before = set(backups.rglob("*"))
    back_up(terminal, 1, keep="2")
    after = set(backups.rglob("*"))
    assert before - after == {old}
    assert len(after - before) == 1

    terminal.run(block(BACKUP, "ls -t") + block(BACKUP, "rafthttp inspect"))
    terminal.run("$ rafthttp queue purge celery/celery")
    for member in members:
        member.stop()
    assert "No backup was written" in back_up(terminal, 1, keep="1", exit_code=1)
    assert set(backups.rglob("*")) == after

    for host in HOSTS:
        terminal.run(block(BACKUP, "systemctl stop").replace("/var/lib", f"~/state{host}"))
    terminal.run(block(BACKUP, "set -a"))
    start_members(terminal)
    assert re.search(r"celery/celery +1 ", terminal.run("$ rafthttp queue list"))
    back_up(terminal, 1, keep="1")
    assert set(backups.rglob("*")) > after  # the new cluster has its own directory
    worker = terminal.start(command_of("celery/celery-worker", 1) + " --concurrency 1")
    terminal.run(send_task)
    worker.stop()  # before its members


def test_compose_accepts_the_service(terminal):
    if shutil.which("docker-compose") is None:
        pytest.skip("docker-compose is not installed")
    terminal.run(block(COMPOSE, "COMPOSE_PROJECT_NAME"))
    terminal.run(block(BACKUP, "BACKUP_DIR").splitlines()[0])
    assert "deploy/helm/files/backup.sh" in terminal.run("$ docker compose config")


TWO_NIGHTS = """
date() { echo $((100 * 86400 + 2 * 3600)); }  # 02:00 UTC
sleep() { echo "sleeps $1"; nights=$((nights + 1)); [ $nights -le 2 ]; }
"""


def test_the_service_of_compose_waits_for_the_night_and_outlives_a_failure(terminal, tmp_path):
    file = (ROOT / "deploy/celery/compose.backup.yaml").read_text().replace("$$", "$")
    service = yaml.safe_load(file)["services"]["backup"]
    loop = service["command"][-1].replace("/backup.sh", "program/backup.sh")
    (tmp_path / "loop.sh").write_text(TWO_NIGHTS + loop)
    health_check = f"$ {service['healthcheck']['test'][-1]}"
    terminal.run("$ export BACKUPS=~/backups KEEP=1 RAFTHTTP_URL=rafthttp://127.0.0.1:8101")

    output = terminal.run("$ sh loop.sh")
    assert output.startswith("sleeps 3600\n")
    assert output.count("The nightly backup has failed") == 2
    terminal.run(health_check, exit_code=1)

    terminal.start("rafthttp member --listen 127.0.0.1:8101")
    terminal.ready("127.0.0.1:8101")
    assert terminal.run("$ sh loop.sh").count("Checked it") == 2
    assert len(list(tmp_path.glob("backups/*/*"))) == 1
    terminal.run(health_check)
