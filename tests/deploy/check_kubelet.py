"""Run the chart and the manifest for gunicorn under a real kubelet: `make test-kubelet`.

It shows what the stand-ins of check_kubernetes.py cannot: memory limits, seccomp, the sysctl,
sidecars, the owners of volumes, kube-proxy and CoreDNS. The one node is an emulated machine, in
which a start of Python takes seconds.
"""

import json
import shutil

import pytest
import trustme

from harness.guest.disk import write_disk
from harness.guest.machine import Guest, commands_of
from harness.guest.node import add_node
from harness.guest.system import list_missing_requirements
from harness.pages import block
from harness.pages.markdown import ROOT

SYSTEMD = "docs/deploy/systemd.md"
KUBERNETES = "docs/deploy/kubernetes.md"
WITHOUT_HELM = "deploy/kubernetes/README.md"

# The node has one processor and 4 GiB.
VALUES = """
image: registry.example.com/rafthttp:1
machines: 1
memory: 300Mi
cpu: 100m
worker: {enabled: true, image: "registry.example.com/shop:1", memory: 400Mi}
"""
CELERY_TASKS = """
from celery import Celery

app = Celery("tasks")
app.conf.broker_transport = "rafthttp.contrib.celery:Transport"


@app.task
def add(first, second):
    return first + second
"""
NODE_TASKS = """

@node.task()
def take(size_bytes: int) -> None:
    try:
        data = b"x" * size_bytes
    except MemoryError:
        print("the task has no memory", flush=True)
    else:
        print(f"the task has {len(data)} bytes", flush=True)
"""
IN_WORKER = "kubectl exec deploy/rafthttp-worker --"
EVENTS = "kubectl get pods; kubectl events --types Warning"


def write_guest(directory):
    application = directory / "application"
    shutil.copytree(ROOT / "examples/django_project", application)
    (application / "tasks.py").write_text(CELERY_TASKS)
    with (application / "theatre/raft.py").open("a") as module:
        module.write(NODE_TASKS)
    write_disk(
        directory,
        installation=commands_of(block(SYSTEMD, "-m venv /opt/rafthttp")),
        add_files=lambda system: add_node(system, application, {"DJANGO_ALLOWED_HOSTS": "*"}),
    )


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    if missing := list_missing_requirements():
        pytest.exit(f"`make test-kubelet` needs {'; and '.join(missing)}", returncode=1)
    directory = tmp_path_factory.mktemp("guest")
    write_guest(directory)
    guest = Guest(directory)
    guest.boot()
    try:
        guest.run("bash -e harness/guest/node.sh")
        yield guest
    finally:
        guest.crash()
        shutil.rmtree(directory)


def wait_until_ready(node, count):
    condition = f"--for=jsonpath='{{.status.readyReplicas}}'={count}"
    node.run(
        f"kubectl wait {condition} --timeout=10m statefulset/rafthttp || {{ {EVENTS}; false; }}"
    )


def read_pods(node, field):
    """Return a field of each member's pod."""
    return node.run(f"kubectl get pods -l app=rafthttp -o jsonpath='{{.items[*].{field}}}'").split()


def assert_task_runs(node):
    send = "from tasks import add; print(add.delay(20, 22).get(timeout=300))"
    url = "rafthttp://rafthttp:8101"
    variables = f"env CELERY_BROKER_URL={url} CELERY_RESULT_BACKEND={url}"
    assert node.run(f"{IN_WORKER} {variables} python -c '{send}'").endswith("42")


def assert_tasks_wait(node):
    queues = node.run("kubectl exec rafthttp-0 -- rafthttp queue list")
    assert ["celery/later", "30"] in [line.split()[:2] for line in queues.splitlines()]


@pytest.fixture(scope="class")
def chart(node):
    node.append("values.yaml", VALUES)
    node.follow(block(KUBERNETES, "rafthttp secret secret").partition("$ helm")[0])
    node.follow(block(KUBERNETES, "rafthttp secret --client"))
    node.run("helm install rafthttp deploy/helm -f values.yaml")
    wait_until_ready(node, 3)
    node.run("kubectl rollout status --timeout=10m deploy/rafthttp-worker")
    send = 'from tasks import add; [add.apply_async((1, 2), queue="later") for _ in range(30)]'
    node.run(f"{IN_WORKER} python -c '{send}'")
    yield
    node.run("""
        helm uninstall rafthttp
        kubectl delete --timeout=10m pods,secrets,pvc --all
    """)


@pytest.mark.usefixtures("chart")
class TestChart:
    def test_a_worker_runs_a_task_that_is_sent_through_the_service(self, node):
        assert "3 of 3 voters healthy" in node.run("kubectl exec rafthttp-0 -- rafthttp status")
        assert_task_runs(node)

    def test_a_member_runs_with_all_its_restrictions(self, node):
        script = "cat /proc/1/status /sys/fs/cgroup/memory.max; stat -c %a,%g /data; touch /new"
        output = node.run(f"! kubectl exec rafthttp-0 -- sh -c '{script}'")
        facts = ["Uid:\t10001", "Seccomp:\t2", "NoNewPrivs:\t1", f"CapEff:\t{0:016}"]
        facts += [str(300 << 20), ",10001", "Read-only file system"]
        assert [fact for fact in facts if fact not in output] == []

    def test_a_member_that_exceeds_its_memory_is_killed_and_comes_back(self, node):
        node.run("""
            ! kubectl exec rafthttp-1 -- python -c 'b"x" * (400 << 20)'
            kubectl wait --timeout=5m pod/rafthttp-1 \\
                --for=jsonpath='{.status.containerStatuses[0].lastState.terminated.reason}'=OOMKilled
            kubectl wait --timeout=10m --for=condition=Ready pod/rafthttp-1
        """)
        assert_tasks_wait(node)

    def test_an_upgrade_replaces_all_members_and_keeps_the_tasks(self, node):
        node.run("sed -i s/rafthttp:1/rafthttp:2/ values.yaml")
        node.follow(block(KUBERNETES, "helm upgrade rafthttp deploy/helm -f values.yaml --timeout"))
        assert (
            read_pods(node, "spec.containers[0].image") == ["registry.example.com/rafthttp:2"] * 3
        )
        assert read_pods(node, "status.containerStatuses[0].restartCount") == ["0"] * 3
        assert_tasks_wait(node)
        assert_task_runs(node)


@pytest.fixture(scope="class")
def gunicorn(node):
    """Apply the manifest with one member, because each of its pods asks for 2 GiB."""
    authority = trustme.CA()
    certificate = authority.issue_cert("rafthttp-0.rafthttp-members", "rafthttp")
    node.append("ca.crt", authority.cert_pem.bytes().decode())
    node.append("tls.crt", certificate.cert_chain_pems[0].bytes().decode())
    node.append("tls.key", certificate.private_key_pem.bytes().decode())
    node.run("""
        test -e secret || rafthttp secret secret
        sed -i 's/replicas: 3/replicas: 1/; s/,rafthttp-1.*443//; /minDomains/d' \\
            deploy/gunicorn/kubernetes.yaml
    """)
    node.follow(block(WITHOUT_HELM, "rafthttp-nginx"))
    wait_until_ready(node, 1)


def request_seats(node, path="", options=""):
    address = "$(kubectl get service rafthttp -o jsonpath='{.spec.clusterIP}')"
    return node.run(
        "wait_until curl --fail --silent --show-error --max-time 60 --cacert ca.crt"
        f" --resolve rafthttp:443:{address} {options} https://rafthttp/seats{path}"
    )


def run_task(node, size_bytes, text):
    send = f"from theatre.raft import client, take; client.enqueue(take, {size_bytes})"
    node.run(f"""
        kubectl exec rafthttp-0 -c member -- python -c '{send}'
        wait_until sh -c "kubectl logs rafthttp-0 -c worker | grep '{text}'"
    """)


@pytest.mark.usefixtures("gunicorn")
class TestGunicorn:
    def test_the_site_and_the_member_answer_behind_nginx_on_port_443(self, node):
        request_seats(node, "/A1?user=ann", "-X POST")
        assert '{"A1": "ann"}' in request_seats(node)
        status = node.run("kubectl exec rafthttp-0 -c member -- rafthttp status")
        assert "1 of 1 voters healthy" in status

    def test_a_greedy_task_gets_an_error_and_no_container_is_killed(self, node):
        run_task(node, 1 << 30, "the task has no memory")
        run_task(node, 10, "the task has 10 bytes")
        assert read_pods(node, "status.containerStatuses[0].restartCount") == ["0"]

    def test_the_worker_stops_before_its_member_and_nginx_last(self, node):
        request_seats(node, "/B2?user=bob", "-X POST")
        node.run("""
            kubectl patch pod rafthttp-0 -p '{"metadata": {"finalizers": ["example.com/keep"]}}'
            kubectl delete pod rafthttp-0 --wait=false
            kubectl wait --timeout=5m pod/rafthttp-0 --for=jsonpath='{.status.phase}'=Succeeded
        """)
        status = json.loads(node.run("kubectl get pod rafthttp-0 -o json"))["status"]
        containers = [*status["containerStatuses"], *reversed(status["initContainerStatuses"])]
        ends = {container["name"]: container["state"]["terminated"] for container in containers}
        assert {name: end["exitCode"] for name, end in ends.items()} == dict.fromkeys(ends, 0)
        times = [ends[name]["finishedAt"] for name in ("worker", "member", "nginx")]
        assert times == sorted(times)
        node.run("""kubectl patch pod rafthttp-0 -p '{"metadata": {"finalizers": null}}'""")
        wait_until_ready(node, 1)
        assert '"B2": "bob"' in request_seats(node)
