"""The programs of the chart's jobs, against a model of a StatefulSet and its members.

`make test-kubernetes` runs them under a real control plane.
"""

import importlib
import json
import os
import random
import sys
from dataclasses import dataclass
from datetime import UTC, datetime
from types import SimpleNamespace

import pytest
import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from harness.pages import ROOT
from harness.processes.program import Program
from harness.servers.certificates import issue, make_authority

FILES = ROOT / "deploy/helm/files"


@pytest.fixture(scope="module")
def hooks():
    names = ("certificate", "cluster", "check", "replace")
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(FILES)
        patch.setattr(sys, "dont_write_bytecode", True)
        modules = {name: importlib.import_module(name) for name in names}
    for name in names:
        del sys.modules[name]  # other tests have modules with such names
    return SimpleNamespace(**modules)


@dataclass
class ModelPod:
    """`age` counts the steps since its creation. Its member starts at 2, and is healthy at 4."""

    revision: str
    listed_count: int
    age: int = 10
    steps_to_stop: int | None = None
    is_down: bool = False
    fails_probe: bool = False

    @property
    def is_started(self):
        return self.age >= 2 and self.revision not in ("bad", "idle") and not self.is_down


class Model:
    """Stands in for `Cluster`. It has no disruption budget, and 0.8's early readiness."""

    def __init__(self, hooks, count, revision="old"):
        self.hooks = hooks
        self.replicas = count
        self.revision = revision
        self.pods = {f"r-{number}": ModelPod(revision, count) for number in range(count)}
        self.voters = set(self.pods)
        self.claims = {f"data-{name}" for name in self.pods}
        self.stopped = []
        self.needed_and_stopped = []
        self.budget_allows = True
        self.headline = "Headline"
        self.detail = "Detail."

    def count_healthy(self, without=None, *, with_stopping=True):
        return sum(
            pod.is_started and pod.age >= 4 and (with_stopping or pod.steps_to_stop is None)
            for name, pod in self.pods.items()
            if name in self.voters and name != without
        )

    def is_quorum(self, count):
        return 2 * count > len(self.voters)

    def step(self):
        for name, pod in list(self.pods.items()):
            pod.age += 1
            if pod.steps_to_stop == 0:
                del self.pods[name]
            elif pod.steps_to_stop:
                pod.steps_to_stop -= 1
        is_closed = any(pod.listed_count == 1 for pod in self.pods.values())
        for name in (f"r-{number}" for number in range(self.replicas)):
            pod = self.pods.setdefault(name, ModelPod(self.revision, self.replicas, age=0))
            if pod.is_started and pod.age >= 4 and not is_closed:
                self.voters.add(name)

    def describe(self, name, pod):
        has_quorum = self.is_quorum(self.count_healthy())
        is_ready = pod.is_started and has_quorum and name in self.voters and not pod.fails_probe
        metadata = {"name": name, "uid": "u", "labels": {"controller-revision-hash": pod.revision}}
        if pod.steps_to_stop is not None:
            metadata["deletionTimestamp"] = "now"
        container = {
            "name": "member",
            "command": ["sleep", "infinity"] if pod.revision == "idle" else ["rafthttp"],
            "env": [{"name": "RAFTHTTP_MEMBERS", "value": ",".join("a" * pod.listed_count)}],
            "volumeMounts": [{"name": "tls" if pod.revision.endswith("tls") else "data"}],
        }
        state = {"running": {}} if pod.age else {}
        if pod.revision == "bad":
            state = {"waiting": {"reason": "CrashLoopBackOff"}}
        status = {
            "conditions": [{"type": "Ready", "status": str(is_ready)}],
            "containerStatuses": [{"name": "member", "started": pod.is_started, "state": state}],
        }
        containers = [{"name": "mesh-proxy"}, container, {"name": "log-shipper"}]
        return {"metadata": metadata, "spec": {"containers": containers}, "status": status}

    def read_stateful_set(self):
        return {
            "metadata": {"generation": 2},
            "spec": {"replicas": self.replicas},
            "status": {"observedGeneration": 2, "updateRevision": self.revision},
        }

    def list_pods(self):
        read = self.hooks.cluster.Pod.from_object
        return {name: read(self.describe(name, pod)) for name, pod in self.pods.items()}

    def list_claims(self):
        return self.claims

    def ask_members(self, _):
        overview = {
            "asked": min(self.voters),
            "headline": self.headline,
            "detail": self.detail,
            "leader": min(self.voters) if self.is_quorum(self.count_healthy()) else None,
            "servers": [
                {"id": name, "may_stop": self.is_quorum(self.count_healthy(without=name))}
                for name in self.voters
            ],
        }
        return self.hooks.cluster.parse_status(json.dumps(overview), "")

    def delete(self, pod):
        had_quorum = self.is_quorum(self.count_healthy(with_stopping=False))
        self.pods[pod.name].steps_to_stop = 2
        self.stopped.append(pod.name)
        if had_quorum and not self.is_quorum(self.count_healthy(with_stopping=False)):
            self.needed_and_stopped.append(pod.name)
        return True

    def evict(self, pod):
        return self.budget_allows and self.delete(pod)

    def check(self, members, **flags):
        values = self.hooks.cluster.Values("r", "shop", members, **flags)
        return self.hooks.check.find_refusal(values, self)

    def upgrade(self, revision, members=None, disturb=lambda: None, **flags):
        """Return what the job still waits for in the end, or None."""
        self.revision = revision
        self.replicas = members or self.replicas
        self.stopped = []
        values = self.hooks.cluster.Values("r", "shop", self.replicas, **flags)
        replacement = self.hooks.replace.Replacement(values, self)
        for _ in range(80):
            disturb()
            self.step()
            state = replacement.advance()
            if state is None:
                break
        return state

    @property
    def revisions(self):
        return {pod.revision for pod in self.pods.values()}


@pytest.mark.parametrize("count", [3, 4, 5])
def test_an_upgrade_replaces_every_pod_once_and_the_leader_last(hooks, count):
    model = Model(hooks, count)
    assert model.upgrade("new") is None
    assert model.stopped == [f"r-{number}" for number in (*range(1, count), 0)]
    assert model.needed_and_stopped == []
    assert model.upgrade("new") is None
    assert model.stopped == []


@pytest.mark.parametrize("seed", range(20))
def test_no_failure_makes_an_upgrade_stop_a_member_that_the_quorum_needs(hooks, seed):
    generator = random.Random(seed)
    model = Model(hooks, generator.choice([3, 4, 5]))

    def disturb():
        for pod in model.pods.values():
            pod.is_down = generator.random() < (0.7 if pod.is_down else 0.03)
            pod.fails_probe = generator.random() < (0.7 if pod.fails_probe else 0.05)
            if generator.random() < 0.01:  # a drain
                pod.steps_to_stop = 2

    for revision in ("new", "bad", "newer"):
        model.upgrade(revision, disturb=disturb)
    for pod in model.pods.values():
        pod.is_down = False
        pod.fails_probe = False
    assert model.upgrade("last") is None
    assert model.revisions == {"last"}
    assert model.needed_and_stopped == []


def test_a_bad_image_costs_one_pod_which_the_rollback_replaces(hooks):
    model = Model(hooks, 3)
    assert model.upgrade("bad") == "r-1 is not ready (CrashLoopBackOff)."
    assert model.stopped == ["r-1"]
    assert model.upgrade("old") is None
    assert model.stopped == ["r-1"]


@pytest.mark.parametrize("count", [3, 5])
def test_an_old_pod_that_restarts_beside_a_bad_new_one_is_left_alone(hooks, count):
    model = Model(hooks, count)
    model.upgrade("bad")
    model.pods["r-2"].is_down = True
    assert "r-1 is not ready" in model.upgrade("bad")
    assert model.stopped == []


@pytest.mark.parametrize("count", [1, 2])
def test_a_rollback_replaces_one_or_two_members_that_serve_nobody(hooks, count):
    model = Model(hooks, count, "unready")
    for pod in model.pods.values():
        pod.fails_probe = True
    model.upgrade("old")
    assert model.stopped[0] == "r-0"
    assert model.pods["r-0"].revision == "old"


@pytest.mark.parametrize("count", [1, 3])
def test_an_upgrade_repairs_an_installation_that_never_started(hooks, count):
    model = Model(hooks, count, "bad")
    assert model.upgrade("new") is None
    assert model.revisions == {"new"}


def test_without_a_leader_no_member_that_runs_is_stopped(hooks):
    model = Model(hooks, 3)
    model.voters |= {"r-3", "r-4", "r-5"}
    model.headline = "No leader"
    model.detail = "Only 3 of 6 voters answer."
    assert model.upgrade("new") == "No leader. Only 3 of 6 voters answer."
    assert model.stopped == []


def test_a_voter_without_a_pod_counts(hooks):
    model = Model(hooks, 3)
    model.voters.add("r-3")
    assert model.upgrade("new").startswith("The quorum needs r-1.")
    assert model.stopped == []


def test_a_ready_pod_goes_only_if_the_budget_allows_it(hooks):
    model = Model(hooks, 3)
    model.budget_allows = False
    assert "does not allow the eviction" in model.upgrade("new")
    assert model.stopped == []


@pytest.mark.parametrize("count", [1, 2])
def test_one_or_two_members_restart_only_if_downtime_is_allowed(hooks, count):
    model = Model(hooks, count)
    assert model.upgrade("new") is None
    assert model.stopped == []
    assert model.upgrade("new", allows_downtime=True) is None
    assert model.revisions == {"new"}


@pytest.mark.parametrize("count", [2, 3, 5])
def test_one_member_grows_only_with_its_restart(hooks, count):
    model = Model(hooks, 1)
    assert "--set allowDowntime=true" in model.check(count)
    assert model.check(count, allows_downtime=True) is None
    assert model.upgrade("new", count, allows_downtime=True) is None
    assert model.stopped == ["r-0"]
    assert len(model.voters) == count


def test_two_members_grow_without_a_stop(hooks):
    model = Model(hooks, 2)
    assert model.check(3) is None
    assert model.upgrade("new", 3) is None
    assert model.revisions == {"new"}
    assert model.needed_and_stopped == []


@pytest.mark.parametrize(("before", "after"), [(2, 1), (3, 2), (3, 1), (5, 3), (5, 1)])
def test_fewer_members_are_refused_until_each_has_left(hooks, before, after):
    model = Model(hooks, before)
    for number in reversed(range(after, before)):
        first_step = model.check(after).splitlines()[2]
        leave = f"rafthttp leave --url r-{number}.r-members:8101"
        assert first_step == f"  kubectl --namespace shop exec r-0 -c member -- {leave}"
        model.voters.remove(f"r-{number}")
    assert model.check(after) is None


def test_a_member_that_is_down_is_removed_before_another_leaves(hooks):
    model = Model(hooks, 3)
    model.pods["r-1"].is_down = True
    steps = [line.partition("-- ")[2] for line in model.check(1).splitlines()[2:4]]
    assert steps == ["rafthttp remove r-1", "rafthttp leave --url r-2.r-members:8101"]
    model.pods["r-2"].is_down = True
    assert "without a leader" in model.check(1)
    assert model.check(3) is None


def test_an_old_claim_is_refused_unless_its_member_still_counts(hooks):
    model = Model(hooks, 3)
    model.claims |= {"data-r-3", "data-r-4"}
    model.voters.add("r-3")
    assert model.check(5).endswith("delete pvc data-r-4")
    assert model.check(4) is None


def test_a_maintenance_begins_without_a_quorum_or_on_request_and_ends_with_an_upgrade(hooks):
    model = Model(hooks, 3)
    assert "the cluster is serving" in model.check(3, is_maintenance=True)
    assert model.check(3, is_maintenance=True, allows_downtime=True) is None
    model.pods["r-0"].is_down = True
    model.pods["r-2"].is_down = True
    assert model.check(3, is_maintenance=True) is None
    assert model.upgrade("idle", is_maintenance=True) is None
    assert model.revisions == {"idle"}
    assert "while none runs" in model.check(1)
    assert model.check(3) is None
    assert model.upgrade("new") is None
    assert model.revisions == {"new"}


HOSTS = [f"r-{number}.r-members" for number in range(5)]


def write_tls_secret(directory, hosts=HOSTS, is_only_for_servers=False, **dates):
    authority = trustme.CA()
    issued = authority.issue_cert(*hosts, **dates)
    authority.cert_pem.write_to_path(directory / "ca.crt")
    issued.cert_chain_pems[0].write_to_path(directory / "tls.crt")
    issued.private_key_pem.write_to_path(directory / "tls.key")
    if is_only_for_servers:
        limit_to_servers(directory / "tls.crt", authority)
    return directory


def limit_to_servers(path, authority):
    old = x509.load_pem_x509_certificate(path.read_bytes())
    dates = (datetime(2000, 1, 1, tzinfo=UTC), datetime(3000, 1, 1, tzinfo=UTC))
    builder = x509.CertificateBuilder(old.issuer, old.subject, old.public_key(), 1, *dates)
    for extension in old.extensions:
        value = extension.value
        if isinstance(value, x509.ExtendedKeyUsage):
            value = x509.ExtendedKeyUsage([x509.ExtendedKeyUsageOID.SERVER_AUTH])
        builder = builder.add_extension(value, extension.critical)
    key = serialization.load_pem_private_key(authority.private_key_pem.bytes(), None)
    path.write_bytes(builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM))


@pytest.mark.parametrize("count", [1, 3])
@pytest.mark.parametrize(("before", "after", "word"), [("old", "tls", "on"), ("tls", "new", "off")])
def test_tls_is_turned_on_or_off_only_on_request_and_in_all_pods_at_once(
    hooks, tmp_path, count, before, after, word
):
    model = Model(hooks, count, before)
    tls = {"tls_directory": write_tls_secret(tmp_path) if after == "tls" else None}
    assert f"Cannot turn TLS {word} without a stop" in model.check(count, **tls)
    assert f"First keep {count}" in model.check(5, allows_downtime=True, **tls)
    assert model.check(count, allows_downtime=True, **tls) is None
    mixtures = []

    def watch():
        mixtures.append(len(model.revisions) > 1)

    assert model.upgrade(after, disturb=watch, allows_downtime=True, **tls) is None
    assert model.revisions == {after}
    assert not any(mixtures)


def test_tls_that_serves_nobody_is_turned_off_without_the_flag(hooks):
    model = Model(hooks, 3, "tls")
    for pod in model.pods.values():
        pod.fails_probe = True
    assert model.check(3) is None
    assert model.upgrade("old") is None
    assert model.revisions == {"old"}


def test_with_tls_an_upgrade_and_a_growth_keep_the_quorum(hooks, tmp_path):
    model = Model(hooks, 3, "tls")
    assert model.check(5, tls_directory=write_tls_secret(tmp_path)) is None
    assert model.upgrade("new-tls", 5, tls_directory=tmp_path) is None
    assert model.revisions == {"new-tls"}
    assert model.needed_and_stopped == []


@pytest.mark.parametrize(
    ("certificate", "cause"),
    [
        ({"hosts": HOSTS[:4]}, "not valid for 'r-4.r-members'"),
        ({"hosts": ["*.r-members"]}, "not valid for 'r-0.r-members'"),
        ({"not_after": datetime(2021, 1, 1, tzinfo=UTC)}, "has expired"),
        ({"is_only_for_servers": True}, "As a client's certificate"),
    ],
)
def test_a_certificate_that_cannot_work_stops_all_but_a_maintenance(
    hooks, tmp_path, certificate, cause
):
    model = Model(hooks, 5, "tls")
    flags = {"tls_directory": write_tls_secret(tmp_path, **certificate), "allows_downtime": True}
    assert cause in model.check(5, **flags)
    assert model.check(5, is_maintenance=True, **flags) is None


def test_the_check_names_a_key_that_does_not_fit(hooks, tmp_path):
    trustme.CA().private_key_pem.write_to_path(write_tls_secret(tmp_path) / "tls.key")
    assert "the key must fit" in Model(hooks, 3, "tls").check(3, tls_directory=tmp_path)


@pytest.mark.parametrize(
    ("passphrase", "fault"),
    [(None, None), (b"open up", "tls.key is encrypted, and must have no passphrase.")],
)
def test_the_check_judges_files_as_members_do(hooks, tmp_path, passphrase, fault):
    intermediate = make_authority("intermediate", make_authority(), has_key_usage=False)
    own = issue(intermediate, HOSTS[0])
    encryption = serialization.NoEncryption()
    if passphrase:
        encryption = serialization.BestAvailableEncryption(passphrase)
    form = (serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, encryption)
    (tmp_path / "ca.crt").write_bytes(intermediate.pem)
    (tmp_path / "tls.crt").write_bytes(own.chain_pem)
    (tmp_path / "tls.key").write_bytes(own.key.private_bytes(*form))
    assert hooks.certificate.find_fault(tmp_path, [HOSTS[0], f"{HOSTS[0]}."]) == fault


def test_the_job_gives_up_and_says_what_it_waited_for(hooks, monkeypatch):
    model = Model(hooks, 3)
    model.revision = "bad"
    sleeps = []
    clock = SimpleNamespace(
        monotonic=lambda: 10 * sum(sleeps),
        sleep=lambda seconds: sleeps.append(seconds) or model.step(),
        strftime=str,
    )
    monkeypatch.setattr(hooks.replace, "time", clock)
    replacement = hooks.replace.Replacement(hooks.cluster.Values("r", "shop", 3), model)
    with pytest.raises(SystemExit, match=r"Gave up. r-1 is not ready \(CrashLoopBackOff\)"):
        hooks.replace.replace_all(replacement, 600)


def test_only_a_member_is_believed_about_the_leader(hooks):
    overview = {"asked": "r-4", "leader": "r-0", "servers": [], "headline": "", "detail": ""}
    assert hooks.cluster.parse_status(json.dumps(overview), "").leader is None
    silence = hooks.cluster.parse_status("", "a warning\nrafthttp: no answer\n")
    assert (silence.leader, silence.text) == (None, "No member has answered: rafthttp: no answer")


RAFTHTTP = """#!/bin/sh
case $1 in
backup) echo new > "$2" ;;
inspect) echo "cluster    $CLUSTER"; exit "$DAMAGED" ;;
esac
"""


@pytest.mark.skipif(sys.platform != "linux", reason="the script is for a container")
@pytest.mark.parametrize(
    ("cluster", "is_damaged", "kept"),
    [
        ("a", False, ["2003"]),
        ("b", False, ["2001", "2002", "2003"]),
        ("a", True, ["2001", "2002", "2003"]),
    ],
)
def test_only_a_good_backup_of_the_same_cluster_displaces_another(
    tmp_path, cluster, is_damaged, kept
):
    (tmp_path / "rafthttp").write_text(RAFTHTTP)
    (tmp_path / "rafthttp").chmod(0o700)
    (tmp_path / "a").mkdir()
    for year in ("2001", "2002", "2003"):
        (tmp_path / f"a/{year}-01-01T03-00-00Z.tar.gz").write_text(year)
    variables = {
        "PATH": f"{tmp_path}:{os.environ['PATH']}",
        "BACKUPS": str(tmp_path),
        "KEEP": "2",
        "CLUSTER": cluster,
        "DAMAGED": str(int(is_damaged)),
    }
    assert Program.run(["sh", FILES / "backup.sh"], env=variables).returncode == int(is_damaged)
    contents = sorted(path.read_text() for path in tmp_path.glob("*/*.tar.gz"))
    assert contents == (kept if is_damaged else [*kept, "new\n"])
