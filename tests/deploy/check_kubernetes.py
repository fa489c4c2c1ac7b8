"""Follow the guides for Kubernetes under a steady load: `make test-kubernetes`.

Each test has a cluster of its own, with a real control plane and stand-ins for the nodes. No call
of the load may fail outside an `outage`, and no acknowledged task may be lost. The logs of all
programs and pods stay in build/kubernetes/logs.
"""

import re
from contextlib import ExitStack

import pytest
import yaml

from harness.guest.machine import commands_of
from harness.kubernetes.cluster import Cluster
from harness.kubernetes.images import (
    APPLICATION_IMAGE,
    MEMBER_IMAGE,
    NEXT_MEMBER_IMAGE,
    PREVIOUS_MEMBER_IMAGE,
)
from harness.kubernetes.load import Load
from harness.kubernetes.members import Members
from harness.kubernetes.places import LOGS
from harness.kubernetes.stand_ins import Settings
from harness.pages import ROOT, assert_shows, block
from harness.processes.program import Program
from harness.releases.library import PREVIOUS, PREVIOUS_NUMBER
from rafthttp.version import VERSION

GUIDE = "docs/deploy/kubernetes.md"
WITHOUT_HELM = "deploy/kubernetes/README.md"
TLS = "docs/deploy/tls.md"
KEY_VALUE = "docs/embed/key-value.md"

MANIFEST = "deploy/celery/kubernetes.yaml"
KEY_VALUE_MANIFEST = "deploy/kubernetes/cluster.yaml"
GUNICORN_MANIFEST = "deploy/gunicorn/kubernetes.yaml"
SERVICE_URL = "rafthttp://rafthttp:8101"
EUROS = {"name": "HAS_EUROS", "value": "1"}
PREVIOUS_VERSION = f"{PREVIOUS_NUMBER}.0"


@pytest.fixture
def start(request):
    """Return a function that starts the test's cluster, with the guide's values.yaml."""
    with ExitStack() as stack:

        def start_cluster(**settings):
            logs = LOGS / request.node.name
            print(f"The logs are in {logs}")
            cluster = stack.enter_context(Cluster(logs, Settings(**settings)))
            cluster.write("values.yaml", block(GUIDE, "members: 3"))
            return cluster

        yield start_cluster


def follow(cluster, console):
    """Type the commands of a block, and compare their output with its sample."""
    output = cluster.follow(console)
    sample = [line for line in console.splitlines() if not line.startswith("$ ")]
    assert_shows("\n".join(sample), output)
    return output


def replace(text, old, new):
    assert old in text, text
    return text.replace(old, new)


def set_values(cluster, snippet="{}", **values):
    """Change values.yaml, by a block of the guide or by single values."""
    present = yaml.safe_load(cluster.read("values.yaml"))
    cluster.write("values.yaml", yaml.safe_dump(present | yaml.safe_load(snippet) | values))


def install(cluster, count=3):
    set_values(cluster, members=count)
    console = replace(block(GUIDE, "helm install"), "=3 ", f"={count} ")
    if count == 3:
        follow(cluster, console)
    else:
        cluster.follow(console)
    members = Members(cluster)
    members.wait_until_complete(count)
    return members


def start_load(cluster, url=SERVICE_URL, **options):
    follow(cluster, block(GUIDE, "--client client.key"))
    return Load(cluster, url, **options)


def upgrade(cluster):
    follow(cluster, block(GUIDE, "helm upgrade"))


def stop_all_members(cluster):
    stop = commands_of(block(GUIDE, "rafthttp deploy/helm -f values.yaml --set maintenance"))
    cluster.run(f"{stop.strip()} --set allowDowntime=true")


def refusal_of(cluster, flags):
    """Return why the chart refuses an upgrade, and check that it has changed nothing."""
    members = Members(cluster)
    before = members.uids(), cluster.get("statefulset rafthttp")["spec"]
    output = cluster.run_refused(f"{commands_of(block(GUIDE, 'helm upgrade')).strip()} {flags}")
    assert "Nothing was changed" in output
    assert (members.uids(), cluster.get("statefulset rafthttp")["spec"]) == before
    return cluster.follow(block(GUIDE, "kubectl logs job/rafthttp-check"))


def fetch(cluster, method, url, token=""):
    return cluster.run(f"kubectl exec load -c sender -- python fetch.py {method} {url} {token}")


def versions(members):
    return {server["report"]["version"] for server in members.status()["servers"]}


def back_up(cluster, load):
    """Take a backup. Return the acknowledged parked tasks that it must have, and may have."""
    before = load.names("parked")
    follow(cluster, block(GUIDE, "rafthttp backup"))
    load.wait_for_progress()
    return before, load.names("parked")


def lose_all_volumes_but_that_of_member_1(cluster, members):
    # A recovery loses what only the others had. The leader has all that was acknowledged.
    members.make_leader("rafthttp-1")
    old_pods = members.uids()
    cluster.run("""
        kubectl delete pvc data-rafthttp-0 data-rafthttp-2 --wait=false
        kubectl delete pod rafthttp-0 rafthttp-2 --force
    """)
    cluster.wait_until(lambda: len(members.uids() - old_pods) == 2, "two new pods")
    cluster.wait_until(lambda: not members.ready(), "the loss of the quorum")


def till_command():
    """Return the guide's command for an application that reads at its boot, for `till.py`."""
    return yaml.safe_load(replace(block(GUIDE, '--port, "8000"'), '"app:', '"till:'))["command"]


def ask_till(cluster, pod, method, path):
    """Return the answer of a pod's web server, which may open its port after the pod is ready."""
    url = f"http://{pod}.rafthttp-members:8000"
    probe = f"kubectl exec load -c sender -- python fetch.py GET {url}/boot"
    cluster.wait_until(lambda: cluster.attempt(probe).returncode == 0, f"the boot of {pod}")
    return fetch(cluster, method, url + path)


def assert_booted_with_euros(cluster, members):
    for pod in members.names(3):
        assert ask_till(cluster, pod, "GET", "/boot") == "4.5"
    assert ask_till(cluster, "rafthttp-0", "POST", "/sales") == "sold"


def store_certificate(cluster):
    """Let the guide's authority sign a new certificate, store it, and return it."""
    cluster.follow(block(GUIDE, "openssl req"))
    return cluster.read("tls.crt").strip()


def wait_until_served(cluster, members, certificate):
    """Wait until each member shows a certificate to new connections."""
    for pod in members.names(3):
        address = (f"{pod}.rafthttp-members", 8101)
        program = f"import ssl; print(ssl.get_server_certificate({address}))"
        command = f'kubectl exec {pod} -- python3 -c "{program}"'
        cluster.wait_until(
            lambda command=command: cluster.run(command) == certificate, f"the renewal in {pod}"
        )


def test_the_load_notices_a_lost_task(start):
    cluster = start()
    install(cluster)
    load = start_load(cluster)
    load.collect_parked()
    with pytest.raises(AssertionError, match="parked tasks are lost"):
        load.assert_nothing_lost()


class TestChart:
    def test_install_with_a_worker_and_upgrade(self, start):
        cluster = start()
        members = install(cluster)
        assert len({members.node_of(pod) for pod in members.names(3)}) == 3
        follow(cluster, block(GUIDE, "--client client.key"))
        old_pods = members.uids()
        set_values(cluster, block(GUIDE, "worker:"), networkPolicy={"enabled": True})
        upgrade(cluster)
        assert members.uids() == old_pods
        load = Load(cluster, SERVICE_URL, has_worker=False)

        follow(cluster, block(GUIDE, "rafthttp-metrics"))
        token = "$(kubectl get secret rafthttp-metrics -o jsonpath={.data.token} | base64 -d)"
        url = "http://rafthttp-0.rafthttp-members.default:8101/metrics"
        assert "raft_is_leader" in fetch(cluster, "GET", url, token)

        set_values(cluster, image=NEXT_MEMBER_IMAGE)
        upgrade(cluster)
        follow(cluster, block(GUIDE, "release wait"))
        assert members.images() == {NEXT_MEMBER_IMAGE}
        assert members.ready() == set(members.names(3))
        members.wait_until_complete()
        load.assert_nothing_lost()

    def test_stop_all_members_for_an_upgrade(self, start):
        cluster = start()
        set_values(cluster, image=PREVIOUS_MEMBER_IMAGE)
        members = install(cluster)
        assert versions(members) == {PREVIOUS_VERSION}
        load = start_load(cluster)
        back_up(cluster, load)
        set_values(cluster, image=MEMBER_IMAGE)
        with load.outage():
            stop_all_members(cluster)
            assert not members.ready()
            assert members.images() == {MEMBER_IMAGE}
            upgrade(cluster)
        follow(cluster, block(GUIDE, "release wait"))
        assert versions(members) == {VERSION}
        load.assert_nothing_lost()

    def test_roll_back_an_upgrade_whose_pod_does_not_start(self, start):
        cluster = start()
        members = install(cluster)
        load = start_load(cluster)
        old_pods = members.uids()
        set_values(cluster, command=["rafthttp", "member", "--no-such-flag"])
        cluster.run_refused(replace(commands_of(block(GUIDE, "helm upgrade")), "30m", "60s"))
        assert len(members.ready()) == 2
        assert len(members.uids() & old_pods) == 2

        follow(cluster, block(GUIDE, "helm rollback"))
        members.wait_until_complete()
        assert len(members.uids() & old_pods) == 2
        load.assert_nothing_lost()

    def test_drain_the_machine_of_the_leader(self, start):
        cluster = start()
        members = install(cluster)
        load = start_load(cluster)
        leader = members.leader()
        other = next(pod for pod in members.names(3) if pod != leader)
        other_node = members.node_of(other)
        console = replace(block(GUIDE, "kubectl drain"), "node-a", members.node_of(leader))
        drain, uncordon = commands_of(console).splitlines()
        cluster.run(drain)
        load.wait_for_progress()
        assert members.node_of(leader) is None

        second_drain = replace(commands_of(block(GUIDE, "kubectl drain")), "node-a", other_node)
        second_drain, second_uncordon = second_drain.splitlines()
        assert "disruption budget" in cluster.run_refused(f"{second_drain} --timeout 10s")
        assert other in members.ready()
        cluster.run(f"{uncordon}\n{second_drain}\n{second_uncordon}")
        members.wait_until_complete()
        load.assert_nothing_lost()

    def test_grow_from_one_to_five_and_shrink_to_one(self, start):
        cluster = start(nodes=5)
        members = install(cluster, 1)
        load = start_load(cluster)
        assert "allowDowntime=true" in refusal_of(cluster, "--set members=3")
        set_values(cluster, members=3)
        with load.outage():
            follow(cluster, block(GUIDE, "30m --set allowDowntime=true"))
        members.wait_until_complete(3)
        set_values(cluster, members=5)
        upgrade(cluster)
        members.wait_until_complete(5)

        assert "would still count" in refusal_of(cluster, "--set members=3")
        members.make_leader("rafthttp-4")
        follow(cluster, block(GUIDE, "rafthttp leave"))
        set_values(cluster, members=3)
        follow(cluster, block(GUIDE, "kubectl delete pvc"))
        members.wait_until_complete(3)

        for count in (2, 1):
            refusal = refusal_of(cluster, f"--set members={count}")
            leave, delete_claim = re.findall(r"^  (kubectl .*)", refusal, re.MULTILINE)
            cluster.run(leave)
            set_values(cluster, members=count)
            upgrade(cluster)
            cluster.run(delete_claim)
            members.wait_until_complete(count)

        # The last member still lists three, and must lead alone after a restart, too.
        with load.outage():
            cluster.run("kubectl delete pod rafthttp-0")
        members.wait_until_complete(1)
        load.assert_nothing_lost()

    def test_change_the_secret(self, start):
        cluster = start()
        members = install(cluster)
        load = start_load(cluster)

        def store(lines):
            cluster.write("secret", "".join(f"{line}\n" for line in lines))
            follow(cluster, block(GUIDE, "kubectl replace"))
            for pod in members.names(3):
                read = f"kubectl exec {pod} -- cat /secrets/secret"
                cluster.wait_until(lambda read=read: cluster.run(read).split() == lines, "the file")
            cluster.run("sleep 5")  # as the steps say

        old = cluster.read("secret").strip()
        new = cluster.run("rafthttp secret")
        store([old, new])
        store([new, old])
        cluster.run("rm client.key; kubectl delete secret rafthttp-client")
        follow(cluster, block(GUIDE, "--client client.key"))
        store([new])
        # Each connection is opened again, with the new secret or key.
        set_values(cluster, podAnnotations={"restarted": "1"})
        old_pods = members.uids()
        upgrade(cluster)
        assert not members.uids() & old_pods
        load.assert_nothing_lost()

    def test_install_with_tls_renew_it_and_turn_it_off_and_on(self, start):
        cluster = start()
        cluster.follow(block(TLS, "keyCertSign"))
        first_certificate = store_certificate(cluster)
        set_values(cluster, block(GUIDE, "tlsSecret:"))
        set_values(cluster, block(GUIDE, "worker:"), backup={"enabled": True})
        members = install(cluster)
        load = start_load(cluster, has_worker=False, tls_secret="rafthttp-tls")
        wait_until_served(cluster, members, first_certificate)

        # Another authority signs the renewal, so no new connection works with an old file.
        old_pods = members.uids()
        cluster.run("rm -r ~/tls")
        cluster.follow(block(TLS, "keyCertSign"))
        wait_until_served(cluster, members, store_certificate(cluster))
        members.wait_until_complete()
        assert members.uids() == old_pods
        follow(cluster, block(GUIDE, "backup-now"))
        assert_shows("checksums  correct", cluster.run("rafthttp inspect backup.tar.gz"))
        assert "not valid for 'rafthttp-5.rafthttp-members'" in refusal_of(
            cluster, "--set members=7"
        )

        # The load and the worker keep running, and must connect to each new pod.
        set_values(cluster, podAnnotations={"restarted": "1"})
        upgrade(cluster)
        assert not members.uids() & old_pods
        load.wait_for_progress()

        assert "Cannot turn TLS off without a stop" in refusal_of(cluster, "--set tlsSecret=")
        switch = block(GUIDE, "30m --set allowDowntime=true")
        with load.outage():
            set_values(cluster, tlsSecret="")
            follow(cluster, switch)
            members.wait_until_complete()
            assert fetch(cluster, "GET", "http://rafthttp:8101/raft/readyz") == "ok"
            set_values(cluster, block(GUIDE, "tlsSecret:"))
            follow(cluster, switch)
        members.wait_until_complete()
        load.assert_nothing_lost()

    def test_ipv6(self, start):
        cluster = start(ip_version=6)
        members = install(cluster)
        assert all(":" in pod["status"]["podIP"] for pod in members.pods().values())
        load = start_load(cluster)
        set_values(cluster, image=NEXT_MEMBER_IMAGE)
        upgrade(cluster)
        assert members.images() == {NEXT_MEMBER_IMAGE}
        load.assert_nothing_lost()

    @pytest.mark.parametrize(
        ("ip_version", "host"), [(4, "0.0.0.0"), (6, '"::"')], ids=["v4", "v6"]
    )
    def test_run_an_application(self, start, ip_version, host):
        cluster = start(ip_version=ip_version)
        command = replace(block(GUIDE, "app:node"), "0.0.0.0", host)
        set_values(cluster, command, image=APPLICATION_IMAGE)
        members = install(cluster)
        load = start_load(cluster, block(GUIDE, "rafthttp://rafthttp-0").strip())
        assert fetch(cluster, "POST", "http://rafthttp:8101/orders") == "1"
        set_values(cluster, podAnnotations={"restarted": "1"})
        old_pods = members.uids()
        upgrade(cluster)
        assert not members.uids() & old_pods
        assert fetch(cluster, "POST", "http://rafthttp:8101/orders") == "2"
        load.assert_nothing_lost()

    def test_deploy_with_a_pause(self, start):
        cluster = start()
        set_values(cluster, command=till_command(), image=APPLICATION_IMAGE)
        members = install(cluster)
        load = start_load(cluster)
        ask_till(cluster, "rafthttp-0", "POST", "/sales")
        set_values(cluster, env=[EUROS])
        assert "Active: release 2" in follow(cluster, block(GUIDE, "release pause"))
        assert_booted_with_euros(cluster, members)
        load.assert_nothing_lost()


class TestRepairs:
    def test_lose_a_volume(self, start):
        cluster = start()
        # The new member gets its vote late, so a drain finds out if it is ready before that.
        command = ["rafthttp", "member", "--listen", "0.0.0.0:8101"]
        set_values(cluster, command=[*command, "--server-stabilization-time", "15"])
        members = install(cluster)
        load = start_load(cluster)
        members.make_leader("rafthttp-2")
        old_volume = members.volume_of("rafthttp-2")
        follow(cluster, block(GUIDE, "kubectl delete pod rafthttp-2\n"))

        console = replace(block(GUIDE, "kubectl drain"), "node-a", members.node_of("rafthttp-1"))
        drain, uncordon = commands_of(console).splitlines()
        cluster.wait_until(lambda: members.node_of("rafthttp-2"), "a node for the new pod")
        cluster.run(drain)
        load.wait_for_progress()
        cluster.run(uncordon)
        members.wait_until_complete()
        assert members.volume_of("rafthttp-2") != old_volume
        load.assert_nothing_lost()

    @pytest.mark.parametrize("is_local", [False, True], ids=["network-volume", "local-volume"])
    def test_replace_a_dead_machine(self, start, is_local):
        cluster = start(nodes=4, has_local_volumes=is_local)
        members = install(cluster)
        load = start_load(cluster)
        members.make_leader("rafthttp-2")
        node = members.node_of("rafthttp-2")
        old_volume = members.volume_of("rafthttp-2")
        cluster.cut_power(node)
        cluster.wait_until(lambda: "rafthttp-2" not in members.ready(), "Kubernetes to notice")
        load.wait_for_progress()

        if is_local:
            follow(cluster, block(GUIDE, "--force"))
        else:
            follow(cluster, replace(block(GUIDE, "out-of-service"), "node-c", node))
        members.wait_until_complete()
        assert members.node_of("rafthttp-2") != node
        assert (members.volume_of("rafthttp-2") != old_volume) == is_local
        load.assert_nothing_lost()

    def test_back_up_on_a_schedule(self, start):
        cluster = start()
        backup = replace(block(GUIDE, "schedule:"), "0 3 * * *", "* * * * *")
        set_values(cluster, replace(backup, "keep: 7", "keep: 1"))
        install(cluster)
        load = start_load(cluster)
        cluster.run("kubectl wait --for=condition=Available --timeout=5m deploy/rafthttp-backups")
        list_files = "kubectl exec deployment/rafthttp-backups -- sh -c 'echo /backups/*/*.tar.gz'"
        cluster.wait_until(
            lambda: "lastSuccessfulTime" in cluster.get("cronjob rafthttp-backup")["status"],
            "a scheduled backup",
        )
        scheduled = cluster.run(list_files)
        assert "*" not in scheduled

        follow(cluster, block(GUIDE, "backup-now"))
        assert_shows("checksums  correct", cluster.run("rafthttp inspect backup.tar.gz"))
        (kept,) = cluster.run(list_files).split()
        assert kept != scheduled
        load.assert_nothing_lost()

    def test_restore_beside_the_running_cluster(self, start):
        cluster = start()
        members = install(cluster)
        load = start_load(cluster)
        before_backup, until_backup = back_up(cluster, load)
        follow(cluster, block(GUIDE, "helm install copy"))
        copy = Members(cluster, "copy-rafthttp")
        copy.wait_until_complete()
        assert copy.status()["cluster_id"] != members.status()["cluster_id"]

        # The pods of both installations are replaced at once, and take each other's addresses.
        cluster.run("kubectl delete pod rafthttp-0 copy-rafthttp-0")
        members.wait_until_complete()
        copy.wait_until_complete()
        load.wait_for_progress()
        cluster.run("""
            rafthttp secret --client copy.key --secret-file copy-secret
            kubectl exec -i load -c sender -- sh -c 'umask 077; cat > /tmp/copy.key' < copy.key
        """)
        restored = load.collect_parked(
            CELERY_BROKER_URL="rafthttp://copy-rafthttp:8101",
            RAFTHTTP_CLIENT_KEY_FILE="/tmp/copy.key",
        )
        assert before_backup <= restored
        assert not restored & (load.names("parked") - until_backup)

        follow(cluster, block(GUIDE, "helm uninstall"))
        claims = {claim["metadata"]["name"] for claim in cluster.get("pvc")["items"]}
        assert claims == {f"data-{pod}" for pod in members.names(3)}
        load.assert_nothing_lost()

    def test_restore_in_place(self, start):
        cluster = start()
        members = install(cluster)
        load = start_load(cluster)
        before_backup, until_backup = back_up(cluster, load)
        load.wait_for_progress()
        after_backup = load.names("parked") - until_backup
        stop_all_members(cluster)
        for pod in members.names(3):
            cluster.run(f"kubectl exec {pod} -- mv /data/raft /data/before-restore")
        cluster.run("kubectl exec -i rafthttp-0 -- rafthttp restore - < backup.tar.gz")
        upgrade(cluster)
        members.wait_until_complete()
        load.wait_for_progress()  # its programs follow without a restart
        restored = load.collect_parked()
        assert before_backup <= restored
        assert not restored & after_backup

    def test_recover_a_lost_quorum(self, start):
        cluster = start()
        members = install(cluster)
        load = start_load(cluster)
        assert "allowDowntime=true" in refusal_of(cluster, "--set maintenance=true")
        old_id = members.status()["cluster_id"]
        with load.outage():
            lose_all_volumes_but_that_of_member_1(cluster, members)
            status = "kubectl exec rafthttp-1 -- rafthttp status"
            cluster.wait_until(lambda: "recover" in cluster.attempt(status).stdout, "the advice")
            follow(cluster, block(GUIDE, "rafthttp deploy/helm -f values.yaml --set maintenance"))
            follow(cluster, block(GUIDE, "rafthttp recover"))
            follow(cluster, block(GUIDE, "/data/old-"))
        members.wait_until_complete()
        assert members.status()["cluster_id"] != old_id
        load.assert_nothing_lost()


def install_manifest(cluster, path=MANIFEST):
    follow(cluster, replace(block(WITHOUT_HELM, "kubectl apply -f deploy/celery"), MANIFEST, path))
    members = Members(cluster)
    members.wait_until_complete()
    return members


def read_previous(path):
    return Program.check_output(["git", "show", f"{PREVIOUS}:{path}"], cwd=ROOT, text=True)


def install_previous_release(cluster, path):
    """Start the previous release from its own manifest, and return its members and a load."""
    cluster.write(
        "previous.yaml", replace(read_previous(path), MEMBER_IMAGE, PREVIOUS_MEMBER_IMAGE)
    )
    members = install_manifest(cluster, "previous.yaml")
    assert versions(members) == {PREVIOUS_VERSION}
    return members, start_load(cluster, url_of(members.names(3)))


def url_of(pods):
    return "rafthttp://" + addresses_of(pods)


def addresses_of(pods):
    return ",".join(f"{pod}.rafthttp-members:8101" for pod in pods)


def set_member_count(cluster, count):
    names = Members(cluster).names
    manifest = replace((ROOT / MANIFEST).read_text(), "replicas: 3", f"replicas: {count}")
    cluster.write(MANIFEST, replace(manifest, addresses_of(names(3)), addresses_of(names(count))))


class TestManifests:
    @pytest.mark.parametrize("path", [MANIFEST, KEY_VALUE_MANIFEST], ids=["member", "key-value"])
    def test_upgrade_from_the_previous_release(self, start, path):
        cluster = start()
        members, load = install_previous_release(cluster, path)
        console = block(WITHOUT_HELM, "restart.sh")
        if path == KEY_VALUE_MANIFEST:
            console = block(KEY_VALUE, "kubectl apply") + console.partition("\n")[2]
        follow(cluster, console)
        if path == MANIFEST:
            follow(cluster, block(WITHOUT_HELM, "release wait"))
        members.wait_until_complete()
        assert versions(members) == {VERSION}
        load.assert_nothing_lost()

    def test_deploy_with_a_pause(self, start):
        cluster = start()
        objects = list(yaml.safe_load_all((ROOT / MANIFEST).read_text()))
        (stateful_set,) = (one for one in objects if one["kind"] == "StatefulSet")
        (container,) = stateful_set["spec"]["template"]["spec"]["containers"]
        container.update(command=till_command(), image=APPLICATION_IMAGE)
        cluster.write(MANIFEST, yaml.safe_dump_all(objects))
        members = install_manifest(cluster)
        load = start_load(cluster)
        ask_till(cluster, "rafthttp-0", "POST", "/sales")
        container["env"].append(EUROS)
        cluster.write(MANIFEST, yaml.safe_dump_all(objects))
        assert "Active: release 2" in follow(
            cluster, block(WITHOUT_HELM, "--drain\n$ kubectl apply")
        )
        assert_booted_with_euros(cluster, members)
        load.assert_nothing_lost()

    def test_apply_the_manifest_for_gunicorn_over_the_previous_one(self, start):
        cluster = start(nodes=0)  # the stand-ins run no sidecars
        cluster.write("previous.yaml", read_previous(GUNICORN_MANIFEST))
        cluster.run(f"""
            kubectl apply --warnings-as-errors -f previous.yaml
            kubectl apply --warnings-as-errors -f {GUNICORN_MANIFEST}
            kubectl diff -f {GUNICORN_MANIFEST}
        """)
        cluster.wait_until(lambda: len(Members(cluster).pods()) == 3, "the admission of the pods")

    def test_move_the_previous_release_to_the_chart(self, start):
        cluster = start()
        members, load = install_previous_release(cluster, MANIFEST)
        follow(cluster, block(WITHOUT_HELM, "--take-ownership"))
        members.wait_until_complete()
        assert versions(members) == {VERSION}
        set_values(cluster, image=NEXT_MEMBER_IMAGE)
        upgrade(cluster)
        assert members.images() == {NEXT_MEMBER_IMAGE}
        load.assert_nothing_lost()

    def test_grow_from_one_to_three_and_shrink_to_one(self, start):
        cluster = start()
        members = Members(cluster)
        set_member_count(cluster, 1)
        cluster.follow(replace(block(WITHOUT_HELM, "kubectl apply -f deploy/celery"), "=3 ", "=1 "))
        load = start_load(cluster)
        apply, restart = commands_of(block(WITHOUT_HELM, "restart.sh")).splitlines()
        set_member_count(cluster, 3)
        with load.outage():
            cluster.run(f"{apply}\nkubectl delete pod rafthttp-0")
        cluster.run(restart)
        members.wait_until_complete(3)

        leave = replace(block(GUIDE, "rafthttp leave"), "rafthttp-4", "rafthttp-2")
        follow(cluster, replace(leave, "rafthttp-3", "rafthttp-1"))
        set_member_count(cluster, 1)
        cluster.run(apply)
        with load.outage():
            cluster.run(restart)
        cluster.run("kubectl delete pvc data-rafthttp-1 data-rafthttp-2")
        members.wait_until_complete(1)
        load.assert_nothing_lost()

    def test_recover_and_restore(self, start):
        cluster = start()
        members = install_manifest(cluster)
        load = start_load(cluster)
        with load.outage():
            lose_all_volumes_but_that_of_member_1(cluster, members)
            follow(cluster, block(WITHOUT_HELM, "--replicas=0"))
        members.wait_until_complete()

        # The copy has the same secret, so only the clients themselves keep the clusters apart.
        before_backup, until_backup = back_up(cluster, load)
        cluster.run("""
            kubectl create namespace copy
            kubectl config set-context --current --namespace copy
            kubectl create secret generic rafthttp --from-file=secret --from-file=tokens
        """)
        follow(cluster, block(WITHOUT_HELM, "rafthttp-restore -- rafthttp restore"))
        members.wait_until_complete()
        cluster.run("kubectl config set-context --current --namespace default")
        restored = load.collect_parked(CELERY_BROKER_URL="rafthttp://rafthttp.copy:8101")
        assert before_backup <= restored
        assert not restored & (load.names("parked") - until_backup)
        load.assert_nothing_lost()
