"""Follow the guides for deploy/ under real systemd and Docker, with one member: `make test-deploy`.

All tests share one emulated machine, and each class begins on an emptied host. A start of Python
takes seconds there. So each application schedules a task that writes to ~/.cache/ticks, and the
tests watch that file.
"""

import json
import re
import shutil

import pytest
import trustme

from harness.guest.disk import write_disk
from harness.guest.machine import Guest, commands_of
from harness.guest.system import list_missing_requirements
from harness.pages import block

SYSTEMD = "docs/deploy/systemd.md"
BACKUP = "docs/operate/backups.md"
COMPOSE = "docs/deploy/compose.md"
KUBERNETES = "docs/deploy/kubernetes.md"
KEY_VALUE = "docs/embed/key-value.md"

APP = "/opt/rafthttp/app"
ENVIRONMENT = "/etc/rafthttp/environment"
SECRET = "/etc/rafthttp/secret"
URL = "http://10.0.0.1:8101"
CURL = "curl --fail --silent --show-error --max-time 30"
CELERY_UNITS = ("celery-worker", "celery-beat")

WRITE_TICK = """
from pathlib import Path


def write_tick(text):
    cache = Path.home() / ".cache"
    cache.mkdir(exist_ok=True)
    with open(cache / "ticks", "a") as file:
        print(text, file=file)
"""
CELERY_TASKS = f"""{WRITE_TICK}
from celery import Celery

app = Celery("tasks")
app.conf.broker_transport = "rafthttp.contrib.celery:Transport"
# Ticks expire, so that old ones cannot hide a beat that has stopped.
app.conf.beat_schedule["tick"] = dict(task="tasks.tick", schedule=2, options=dict(expires=3))


@app.task
def tick():
    write_tick("celery")
"""
NODE_TASKS = f"""{WRITE_TICK}
RELEASE = "release-1"


@node.task()
def tick() -> None:
    write_tick(RELEASE)


@node.job(every=2)
async def send_tick(lock, due) -> None:
    await node.enqueue(tick, expires=3)
"""
CACHE_READER = """
import os
import time

from rafthttp import Client

pages = Client(os.environ["CELERY_BROKER_URL"]).cache.namespace("pages", local_reads=True)


def read_pages():
    for content in (b"old", b"new"):
        pages.set("home", content)
        for _ in range(20):
            assert pages.get("home") == content
            time.sleep(0.1)


def application(environ, start_response):
    read_pages()
    start_response("204 No Content", [])
    return []
"""
RAISE_VERSION = r"sed -i 's/^class Seats.*/&\n    version = oldest = 2/'"
SEATS = """
from rafthttp import Node, StateMachine


class Seats(StateMachine):
    taken: dict[str, str]


node = Node(Seats)
"""
SEND_TASKS = (
    """python -c 'from tasks import tick; [tick.apply_async(queue="later") for _ in range(30)]'"""
)


@pytest.fixture(scope="module")
def guest(tmp_path_factory):
    if missing := list_missing_requirements():
        pytest.exit(f"`make test-deploy` needs {'; and '.join(missing)}", returncode=1)
    directory = tmp_path_factory.mktemp("guest")
    write_disk(directory, installation=commands_of(block(SYSTEMD, "-m venv /opt/rafthttp")))
    guest = Guest(directory)
    guest.boot()
    yield guest
    guest.crash()
    shutil.rmtree(directory)


@pytest.fixture(scope="class")
def host(guest):
    """Return the guest after steps 1 and 2 of the guide for systemd, and with nothing else."""
    guest.run(f"""
        systemctl stop 'rafthttp*' 'celery-*' nginx
        rm -rf /etc/systemd/system/{{,*.wants/}}{{rafthttp,celery-}}*
        rm -rf /{{etc,var/lib,var/cache}}/rafthttp /var/lib/rafthttp-backups /etc/nginx/tls {APP}
        systemctl daemon-reload
    """)
    guest.follow(block(SYSTEMD, "systemd-sysusers"), block(SYSTEMD, "rafthttp secret"))
    return guest


def add_variables(host, variables):
    """Add a guide's variables to the units' environment, with only the first host of each list."""
    lines = [line.partition(",")[0] for line in variables.splitlines()]
    host.append(ENVIRONMENT, "\n".join(lines) + "\n")


def start_member(host, url=URL):
    host.follow(block(SYSTEMD, "systemctl enable"))
    wait_until_ready(host, url)


def wait_until_ready(host, url=URL):
    host.run(f"wait_until {CURL} {url}/raft/readyz")


def start_celery(host, port="8101"):
    host.append(f"{APP}/tasks.py", CELERY_TASKS)
    add_variables(host, block(SYSTEMD, "CELERY_BROKER_URL").replace("8101", port))
    host.follow(block(SYSTEMD, "celery-beat"))


def hide_local_socket(host):
    """Make Celery's units use the network, as they do while their own member is away."""
    for unit in CELERY_UNITS:
        host.append(
            f"/etc/systemd/system/{unit}.service.d/remote.conf",
            "[Service]\nStateDirectory=\nInaccessiblePaths=/var/lib/rafthttp\n"
            "UnsetEnvironment=RAFTHTTP_DATA_DIR\n",
        )


def write_certificates(host, directory):
    authority = trustme.CA()
    certificate = authority.issue_cert("10.0.0.1")
    host.append(f"{directory}/ca.crt", authority.cert_pem.bytes().decode())
    host.append(f"{directory}/tls.crt", certificate.cert_chain_pems[0].bytes().decode())
    host.append(f"{directory}/tls.key", certificate.private_key_pem.bytes().decode())


def assert_tasks_run(host, text, home="/var/cache/rafthttp"):
    ticks = f"{home}/.cache/ticks"
    host.run(f"for _ in 1 2 3; do rm -f {ticks}; wait_until grep -qsx {text} {ticks}; done")


def assert_tasks_wait(host, url=URL, secret=SECRET):
    """Check that all tasks of `SEND_TASKS` are in their queue."""
    queues = host.run(f"rafthttp queue list --url {url} --secret-file {secret}")
    assert ["celery/later", "30"] in [line.split()[:2] for line in queues.splitlines()]


def assert_backup_works(host, drop_in):
    host.run(f"install -D -m 644 -t /etc/systemd/system/rafthttp-backup.service.d {drop_in}")
    host.follow(block(BACKUP, "rafthttp-backup.timer"), block(BACKUP, "ls -t"))
    assert "checksums  correct" in host.follow(block(BACKUP, "rafthttp inspect"))


def count_local_reads(metrics):
    (count,) = re.findall(r"^raft_cache_table_hits_total (.+)$", metrics, re.MULTILINE)
    return float(count)


def status_of(host, url):
    return int(host.run(f"curl --silent --output /dev/null --write-out '%{{http_code}}' {url}"))


def main_pid(host, unit):
    host.run(f"systemctl is-active {unit}")
    return int(host.run(f"systemctl show --value --property MainPID {unit}"))


def newest_pid(host, unit, command):
    return int(host.run(f"pgrep --newest --cgroup /system.slice/{unit}.service --full {command}"))


def kill_for_lack_of_memory(host, unit, command):
    """Let the guest's kernel kill a child process of a unit, and check that the unit goes on."""
    parent = main_pid(host, unit)
    child = newest_pid(host, unit, command)
    assert child != parent
    host.run(f"""
        journalctl --lines 1 --cursor-file /run/cursor
        echo 1000 > /proc/{child}/oom_score_adj
        echo f > /proc/sysrq-trigger
        wait_until test ! -e /proc/{child}
        wait_until journalctl -q --after-cursor "$(< /run/cursor)" -u {unit} --grep 'OOM killer'
    """)
    assert main_pid(host, unit) == parent


def replace_secret(host, *units):
    """Replace the secret in one step, as a single host can, and check that the units have it."""
    host.run(f"rm {SECRET}\nrafthttp secret {SECRET}")
    host.follow(block(SYSTEMD, "try-restart $(cd"))
    for unit in units:
        host.run(f"cmp {SECRET} /run/credentials/{unit}.service/secret")


def reload_new_code(host, module, wait_block):
    """Check that a reload refuses broken code, and brings correct code to the task worker."""
    supervisor = main_pid(host, "rafthttp")
    host.append(module, "raise RuntimeError('broken')\n")
    host.run("! systemctl reload rafthttp")
    host.run(f"sed -i '$ d' {module}")
    assert_tasks_run(host, "release-1")
    host.append(module, "RELEASE = 'release-2'\n")
    host.run("systemctl reload rafthttp")
    assert "Active: release" in host.follow(wait_block)
    assert_tasks_run(host, "release-2")
    host.append(module, "RELEASE = 'release-1'\n")
    host.run("systemctl reload rafthttp-worker")
    assert_tasks_run(host, "release-1")
    assert main_pid(host, "rafthttp") == supervisor


@pytest.fixture(scope="class")
def celery_units(host):
    add_variables(host, block(SYSTEMD, "RAFTHTTP_ID="))
    host.follow(block(SYSTEMD, "celery/rafthttp.service"))
    start_member(host)
    start_celery(host)
    assert_tasks_run(host, "celery")


@pytest.mark.usefixtures("celery_units")
class TestCelery:
    def test_the_member_is_healthy_and_a_token_opens_its_metrics(self, host):
        assert "1 of 1 voters healthy" in host.follow(block(SYSTEMD, "rafthttp status"))
        assert "raft_is_leader 1" in host.follow(block(SYSTEMD, "/metrics"))
        assert status_of(host, f"{URL}/metrics") == 401

    def test_a_reload_replaces_only_the_member_process(self, host):
        supervisor = main_pid(host, "rafthttp")
        member = newest_pid(host, "rafthttp", "member_process")
        host.run("systemctl reload rafthttp")
        assert_tasks_run(host, "celery")
        assert main_pid(host, "rafthttp") == supervisor
        assert newest_pid(host, "rafthttp", "member_process") != member

    def test_tasks_run_with_a_new_secret(self, host):
        replace_secret(host, "rafthttp", *CELERY_UNITS)
        assert_tasks_run(host, "celery")

    @pytest.mark.parametrize(
        ("unit", "command"), [("rafthttp", "member_process"), ("celery-worker", "celery")]
    )
    def test_a_unit_outlives_a_kill_for_lack_of_memory(self, host, unit, command):
        kill_for_lack_of_memory(host, unit, command)
        assert_tasks_run(host, "celery")

    def test_a_crash_of_the_machine_loses_no_task(self, host):
        host.run("sync")  # the units and the secret
        host.run(f"set -a; . {ENVIRONMENT}; cd {APP}; RAFTHTTP_SECRET_FILE={SECRET} {SEND_TASKS}")
        host.crash()
        host.boot()
        assert_tasks_run(host, "celery")
        assert_tasks_wait(host)


class TestBackup:
    def test_the_unit_deletes_only_after_a_success_and_its_file_restores_the_tasks(self, host):
        add_variables(host, block(SYSTEMD, "RAFTHTTP_ID=") + block(SYSTEMD, "CELERY_BROKER_URL"))
        add_variables(host, "BACKUP_KEEP=1")
        host.follow(block(SYSTEMD, "celery/rafthttp.service"))
        start_member(host)
        host.append(f"{APP}/tasks.py", CELERY_TASKS)
        host.run(f"set -a; . {ENVIRONMENT}; cd {APP}; RAFTHTTP_SECRET_FILE={SECRET} {SEND_TASKS}")
        host.follow(block(BACKUP, "rafthttp-backup.timer"))
        host.run("systemctl is-active rafthttp-backup.timer")
        list_files = "find /var/lib/rafthttp-backups -type f"
        (first,) = host.run(list_files).split()
        host.run("systemctl start rafthttp-backup")
        (second,) = host.run(list_files).split()
        assert second > first

        host.follow(block(BACKUP, "systemctl stop"))
        host.run("! systemctl start rafthttp-backup")
        host.run("systemctl is-failed rafthttp-backup")
        assert host.run(list_files) == second

        host.follow(block(BACKUP, "ls -t"), block(BACKUP, "set -a"))
        start_member(host)
        assert_tasks_wait(host)


class TestOwnUser:
    def test_the_web_server_reads_locally_also_after_a_restart_of_the_member(self, host):
        add_variables(host, block(SYSTEMD, "RAFTHTTP_ID=") + block(SYSTEMD, "CELERY_BROKER_URL"))
        host.follow(block(SYSTEMD, "celery/rafthttp.service"), block(SYSTEMD, "reads.conf"))
        host.append(f"{APP}/shop/wsgi.py", CACHE_READER)
        host.append("/etc/systemd/system/rafthttp-web.service", block(SYSTEMD, "User=shop"))
        host.run("id shop || useradd --create-home shop\nsystemctl start rafthttp-web")
        self.assert_reads_locally(host)
        host.run("systemctl restart rafthttp")  # systemd deletes the directory of the socket
        self.assert_reads_locally(host)

    def assert_reads_locally(self, host):
        wait_until_ready(host)
        host.run(f"wait_until {CURL} http://127.0.0.1:8000\n{CURL} http://127.0.0.1:8000")
        assert count_local_reads(host.follow(block(SYSTEMD, "/metrics"))) > 0


class TestExistingMember:
    def test_it_moves_into_the_unit_with_its_tasks_and_needs_no_tokens(self, host):
        address = "127.0.0.1:8100"
        url = f"http://{address}"
        host.append(f"{APP}/tasks.py", CELERY_TASKS)
        host.run(f"""
            rm /etc/rafthttp/tokens
            id shop || useradd --create-home shop
            export RAFTHTTP_SECRET_FILE=/home/shop/secret CELERY_BROKER_URL=rafthttp://{address}
            runuser -u shop rafthttp secret $RAFTHTTP_SECRET_FILE
            systemd-run --unit rafthttp-by-hand --uid shop --setenv RAFTHTTP_SECRET_FILE \\
                --property KillMode=mixed rafthttp member --listen {address}
            wait_until {CURL} {url}/raft/readyz
            cd {APP}
            {SEND_TASKS}
            systemctl stop rafthttp-by-hand
        """)
        add_variables(host, f"RAFTHTTP_ADDRESS={address}\nRAFTHTTP_MEMBERS={address}")
        host.follow(block(SYSTEMD, "celery/rafthttp.service"), block(SYSTEMD, "mv -T"))
        start_member(host, url)
        assert_tasks_wait(host, url, "/home/shop/secret")
        assert status_of(host, f"{url}/metrics") == 200


class TestTLS:
    def test_celery_reaches_the_member_over_the_network(self, host):
        add_variables(host, block(SYSTEMD, "RAFTHTTP_ID="))
        host.follow(block(SYSTEMD, "celery/rafthttp.service"))
        start_member(host)
        hide_local_socket(host)
        start_celery(host)
        write_certificates(host, "/etc/rafthttp")
        host.follow(block(SYSTEMD, "tls.conf"))
        assert_tasks_run(host, "celery")
        files = "--cacert ca.crt --cert tls.crt --key tls.key"
        host.run(f"cd /etc/rafthttp\n{CURL} {files} https://10.0.0.1:8101/raft/readyz")
        assert_backup_works(host, "deploy/systemd/tls.conf")


@pytest.fixture(scope="class")
def application_units(host):
    add_variables(host, block(SYSTEMD, "RAFTHTTP_ID="))
    host.follow(block(SYSTEMD, "application.conf"))
    host.append(f"{APP}/app.py", NODE_TASKS)
    start_member(host)
    host.run(f"{CURL} -X POST {URL}/seats/A1?user=ann")
    assert_tasks_run(host, "release-1")


@pytest.mark.usefixtures("application_units")
class TestApplication:
    def assert_works(self, host):
        assert_tasks_run(host, "release-1")
        assert '{"A1":"ann"}' in host.run(f"wait_until {CURL} {URL}/seats")

    def test_the_units_outlive_a_kill_for_lack_of_memory(self, host):
        kill_for_lack_of_memory(host, "rafthttp", "multiprocessing.spawn")
        kill_for_lack_of_memory(host, "rafthttp-worker", "task_program")
        self.assert_works(host)

    def test_a_reload_takes_new_code_and_refuses_broken_code(self, host):
        reload_new_code(host, f"{APP}/app.py", block(SYSTEMD, "release wait"))
        self.assert_works(host)

    def test_it_works_with_a_new_secret(self, host):
        replace_secret(host, "rafthttp", "rafthttp-worker")
        self.assert_works(host)

    def test_a_pause_ends_with_the_release_that_a_restart_brings(self, host):
        with_variables = block(SYSTEMD, "export RAFTHTTP_URL")
        host.follow(with_variables, block(SYSTEMD, "release pause"))
        host.run(f"! {CURL} -X POST {URL}/seats/A2?user=bob")
        host.run(f"{RAISE_VERSION} {APP}/app.py")
        host.follow(with_variables, block(SYSTEMD, "until rafthttp status"))
        assert "Active: release 2" in host.follow(block(SYSTEMD, "release wait"))
        self.assert_works(host)
        host.run(f"{CURL} -X POST {URL}/seats/A2?user=bob")


SEATS_BEHIND_NGINX = f"{CURL} --cacert /etc/nginx/tls/ca.crt https://10.0.0.1/seats"


@pytest.fixture(scope="class")
def gunicorn_units(host):
    host.run(f"cp -r examples/django_project {APP}")
    host.append(f"{APP}/theatre/raft.py", NODE_TASKS)
    write_certificates(host, "/etc/nginx/tls")
    add_variables(host, block(SYSTEMD, "RAFTHTTP_ADDRESS=https") + "DJANGO_ALLOWED_HOSTS=10.0.0.1")
    host.run("systemctl start nginx")
    host.follow(block(SYSTEMD, "systemctl reload nginx"))
    host.run(f"{SEATS_BEHIND_NGINX}/A1?user=ann -X POST")
    assert_tasks_run(host, "release-1")


@pytest.mark.usefixtures("gunicorn_units")
class TestGunicorn:
    def assert_works(self, host):
        assert_tasks_run(host, "release-1")
        assert '{"A1": "ann"}' in host.run(f"wait_until {SEATS_BEHIND_NGINX}")

    def test_the_site_outlives_a_kill_for_lack_of_memory(self, host):
        kill_for_lack_of_memory(host, "rafthttp", "bin/gunicorn")
        self.assert_works(host)

    def test_a_reload_takes_new_code_and_refuses_broken_code(self, host):
        reload_new_code(host, f"{APP}/theatre/raft.py", block(SYSTEMD, "release wait --url https"))
        self.assert_works(host)

    def test_it_works_with_a_new_secret(self, host):
        replace_secret(host, "rafthttp", "rafthttp-worker")
        self.assert_works(host)

    def test_the_backup_reaches_the_member_through_nginx(self, host):
        assert_backup_works(host, "deploy/gunicorn/authority.conf")

    def test_celery_reaches_the_member_through_nginx(self, host):
        hide_local_socket(host)
        host.follow(block(SYSTEMD, "authority.conf"))
        start_celery(host, port="443")
        assert_tasks_run(host, "celery")


class TestKeyValueService:
    def test_it_has_metrics_and_keeps_its_keys_with_a_new_secret(self, host):
        add_variables(host, block(SYSTEMD, "RAFTHTTP_ID="))
        host.follow(block(KEY_VALUE, "rafthttp.service"))
        start_member(host)
        request = f"{CURL} --oauth2-bearer $(< /etc/rafthttp/tokens) {URL}/kv/greeting"
        host.run(f"{request} -X PUT --data hello")
        assert "raft_is_leader 1" in host.follow(block(SYSTEMD, "/metrics"))
        replace_secret(host, "rafthttp")
        wait_until_ready(host)
        assert host.run(request) == "hello"


def run_in_project(host, script):
    """Run a script with the variables of the guide for Compose."""
    return host.run(commands_of(block(COMPOSE, "COMPOSE_PROJECT_NAME")) + script)


def assert_tasks_run_in_container(host):
    pid = host.run("docker inspect --format '{{.State.Pid}}' shop-production-worker-1")
    assert_tasks_run(host, "celery", home=f"/proc/{pid}/root/tmp")


@pytest.fixture(scope="class")
def compose_project(host):
    host.append("/image/packages/app/tasks.py", CELERY_TASKS)
    host.append("/image/packages/app/reader.py", CACHE_READER)
    host.append("/image/Dockerfile", "FROM python:3.15-slim\nCOPY packages /\nWORKDIR /app\n")
    host.run("""
        systemctl start docker
        docker import /python.tar python:3.15-slim
        docker build --tag shop /image
    """)
    run_in_project(host, commands_of(block(COMPOSE, "compose config")))
    run_in_project(host, commands_of(block(COMPOSE, "compose up")))
    assert_tasks_run_in_container(host)
    yield
    run_in_project(host, "docker compose down")


@pytest.mark.usefixtures("compose_project")
class TestCompose:
    def test_a_token_opens_the_metrics(self, host):
        assert "raft_is_leader 1" in run_in_project(host, commands_of(block(COMPOSE, "/metrics")))
        assert status_of(host, "http://127.0.0.1:8101/metrics") == 401

    def test_a_service_reads_the_cache_locally(self, host):
        read = "docker compose exec -T worker python -c 'import reader; reader.read_pages()'"
        metrics = run_in_project(host, f"{read}\n{commands_of(block(COMPOSE, '/metrics'))}")
        assert count_local_reads(metrics) > 0

    def test_new_containers_with_a_new_secret_keep_the_waiting_tasks(self, host):
        run_in_project(host, f"docker compose exec -T worker {SEND_TASKS}")
        run_in_project(host, commands_of(block(COMPOSE, "compose down")))
        assert_tasks_run_in_container(host)
        assert_tasks_wait(host, "http://127.0.0.1:8101", "~/rafthttp-secrets/secret")

    def test_the_backup_service_writes_a_file_that_restores_the_tasks(self, host):
        run_in_project(host, f"docker compose exec -T worker {SEND_TASKS.replace('later', 'kept')}")
        member = "--url 127.0.0.1:8101 --secret-file ~/rafthttp-secrets/secret"
        script = f"""
            {commands_of(block(BACKUP, "BACKUP_DIR"))}
            cp $BACKUP_DIR/*/*.tar.gz ~/monday.tar.gz
            rafthttp queue purge celery/kept {member}
            {commands_of(block(COMPOSE, "rafthttp restore"))}
            docker compose rm --stop --force backup
        """
        run_in_project(host, script)
        assert_tasks_run_in_container(host)
        queues = host.run(f"rafthttp queue list {member}")
        assert ["celery/kept", "30"] in [line.split()[:2] for line in queues.splitlines()]

    def test_a_named_project_has_its_own_volume_and_others_keep_theirs(self, host):
        volumes = set(host.run("docker volume ls --quiet").split())
        assert volumes == {"shop-production_data", "shop-production_reads"}
        command = "docker compose -f deploy/celery/compose.yaml config --format json"
        unnamed = json.loads(host.run(f"APP_IMAGE=shop SECRETS_DIR=/secrets {command}"))
        assert unnamed["volumes"]["data"]["name"] == "celery_data"
        assert set(unnamed["secrets"]) == {"secret", "client.key"}

    def test_the_image_for_kubernetes_builds_and_runs_a_member_read_only(self, host):
        build, push = commands_of(block(KUBERNETES, "docker build")).splitlines()
        image = push.split()[-1]
        host.run(f"""
            {build}
            docker run --detach --name pod --network host --read-only --cap-drop ALL \\
                --tmpfs /tmp --env HOME=/tmp --volume /data {image} \\
                rafthttp member --listen 127.0.0.1:8102 --data-dir /data/raft
        """)
        wait_until_ready(host, "http://127.0.0.1:8102")
        assert host.run("docker stop pod > /dev/null\ndocker wait pod") == "0"
        host.run("docker rm --volumes pod")

    def test_a_member_with_an_application_takes_a_release_in_a_pause(self, host):
        """It comes last, because it leaves the project with another member."""
        host.append("/seats/seats.py", SEATS)
        host.append("/seats/Dockerfile", "FROM shop\nCOPY seats.py /app/\n")
        script = f"""
            tail -n 2 deploy/kubernetes/Dockerfile >> /seats/Dockerfile
            docker build --tag shop:1 /seats
            {RAISE_VERSION} /seats/seats.py
            docker build --tag shop:2 /seats
            docker compose down --volumes
            sed -i -e '/^    build:/,+2c\\    image: ${{APP_IMAGE}}' \\
                -e 's/rafthttp, member,/& "seats:node",/' deploy/celery/compose.yaml
            export APP_IMAGE=shop:1
            docker compose up --detach --wait
            {commands_of(block(COMPOSE, "release pause"))}
        """
        assert "Active: release 2" in run_in_project(host, script)
        assert_tasks_run_in_container(host)
