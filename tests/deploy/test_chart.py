"""The chart in deploy/helm, as Helm lints and renders it without a cluster."""

import json
import re
import shlex
from functools import cache

import pytest

from harness.pages import ROOT, block, blocks
from harness.processes.program import Program
from rafthttp.version import VERSION
from tools.helm import find_helm

pytestmark = pytest.mark.slow

GUIDE = "docs/deploy/kubernetes.md"
CHART = ROOT / "deploy/helm"
IMAGE = "registry.example.com/rafthttp:1"
OPTIONS = {
    name: {"enabled": True} for name in ("networkPolicy", "serviceMonitor", "backup", "worker")
}


def parse(text):
    import yaml  # only the slow tests install it

    return [document for document in yaml.safe_load_all(text) if document]


def index(objects):
    by_name = {f"{one['kind'].lower()}/{one['metadata']['name']}": one for one in objects}
    assert len(by_name) == len(objects)
    return by_name


@cache
def run_helm(*arguments, values):
    helm = find_helm()
    if helm is None:
        pytest.skip("helm is not installed; `python -m tools.helm` installs it")
    command = [helm, *arguments, CHART, "--kube-version", "1.30.0", "--values", "-"]
    return Program.run(command, input=values, capture_output=True, text=True)


def template(release="rafthttp", *flags, **values):
    text = json.dumps({"image": IMAGE} | values, ensure_ascii=False)
    return run_helm("template", release, *flags, values=text)


def render(*arguments, **values):
    done = template(*arguments, **values)
    assert done.returncode == 0, done.stderr
    return index(parse(done.stdout))


def list_pod_templates(objects):
    specs = {name: one.get("spec", {}) for name, one in objects.items()}
    specs = {name: spec.get("jobTemplate", {}).get("spec", spec) for name, spec in specs.items()}
    return {name: spec["template"] for name, spec in specs.items() if "template" in spec}


def read_variables(pod):
    return {entry["name"]: entry.get("value") for entry in pod["spec"]["containers"][0]["env"]}


def read_manifest(path):
    objects = index(parse((ROOT / "deploy" / path).read_text()))
    # This clears a field of an earlier manifest, which the chart never had.
    assert objects["statefulset/rafthttp"]["spec"]["updateStrategy"].pop("rollingUpdate") is None
    return objects


@pytest.mark.parametrize("values", [{}, OPTIONS | {"maintenance": True, "tlsSecret": "t"}])
def test_helm_finds_no_fault(values):
    done = run_helm("lint", "--strict", values=json.dumps({"image": IMAGE} | values))
    assert done.returncode == 0, done.stdout + done.stderr


def test_the_chart_has_the_version_of_the_package():
    (chart,) = parse((CHART / "Chart.yaml").read_text())
    assert chart["version"] == chart["appVersion"] == VERSION


@pytest.mark.wide
@pytest.mark.parametrize("tls_secret", ["", "t"])
def test_kubernetes_knows_every_field(tls_secret):
    from kubernetes_validate import validate

    objects = render(tlsSecret=tls_secret, **OPTIONS)
    del objects["servicemonitor/rafthttp"]  # the Prometheus Operator defines this kind
    for one in objects.values():
        validate(one, "1.37", strict=True)


@pytest.mark.parametrize(
    ("path", "values"),
    [
        ("celery/kubernetes.yaml", {}),
        ("kubernetes/cluster.yaml", {"command": ["rafthttp", "serve", "--listen", "0.0.0.0:8101"]}),
    ],
)
def test_a_plain_manifest_is_what_the_chart_renders(path, values):
    rendered = render("rafthttp", "--no-hooks", **values)
    for one in rendered.values():
        del one["metadata"]["labels"]
    assert read_manifest(path) == rendered


def test_the_fields_that_kubernetes_cannot_change_are_those_of_existing_clusters():
    members = render()["statefulset/rafthttp"]["spec"]
    for name in ("replicas", "template", "updateStrategy"):
        del members[name]
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Gi"}}}
    assert members == {
        "serviceName": "rafthttp-members",
        "podManagementPolicy": "Parallel",
        "selector": {"matchLabels": {"app": "rafthttp"}},
        "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
    }


def test_the_manifest_for_gunicorn_differs_from_the_chart_only_by_its_containers():
    def drop_containers(objects):
        for one in objects.values():
            one["metadata"].pop("labels", None)
            one["spec"].pop("ports", None)
        pod = objects["statefulset/rafthttp"]["spec"]["template"]["spec"]
        containers = pod.pop("initContainers", []) + pod.pop("containers")
        del pod["volumes"], pod["terminationGracePeriodSeconds"]
        pod["securityContext"].pop("sysctls", None)
        (member,) = (container for container in containers if container["name"] == "member")
        for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
            member[probe]["httpGet"] = member[probe]["httpGet"]["path"]
        for key in ("image", "command", "env", "ports", "volumeMounts", "restartPolicy"):
            member.pop(key, None)
        return objects, member

    gunicorn = drop_containers(read_manifest("gunicorn/kubernetes.yaml"))
    assert gunicorn == drop_containers(render("rafthttp", "--no-hooks"))


def test_the_pod_for_a_restore_has_the_volume_and_the_variables_of_the_first_member():
    claim, pod = parse((ROOT / "deploy/kubernetes/restore.yaml").read_text())
    members = render()["statefulset/rafthttp"]["spec"]
    assert claim["spec"] == members["volumeClaimTemplates"][0]["spec"]
    variables = read_variables(members["template"]) | {"RAFTHTTP_ID": "rafthttp-0"}
    assert read_variables(pod).items() <= variables.items()


@pytest.mark.parametrize("count", [1, 5])
def test_the_number_of_members_gives_their_list(count):
    objects = render("shop", members=count, **OPTIONS)
    pods = list_pod_templates(objects)
    names = [f"shop-rafthttp-{number}" for number in range(count)]
    addresses = ",".join(f"{name}.shop-rafthttp-members:8101" for name in names)
    assert objects["statefulset/shop-rafthttp"]["spec"]["replicas"] == count
    assert read_variables(pods["statefulset/shop-rafthttp"])["RAFTHTTP_MEMBERS"] == addresses
    worker = read_variables(pods["deployment/shop-rafthttp-worker"])
    backup = read_variables(pods["cronjob/shop-rafthttp-backup"])
    url = "rafthttp://" + addresses.replace(",", "/,")
    assert worker["CELERY_BROKER_URL"] == backup["RAFTHTTP_URL"] == url
    assert read_variables(pods["job/shop-rafthttp-check"])["MEMBERS"] == str(count)
    for rule in objects["role/shop-rafthttp-hooks"]["rules"]:
        assert rule["verbs"] in (["get"], ["list"]) or rule["resourceNames"] == names


def test_two_releases_share_no_name_no_label_of_a_pod_and_no_secret():
    def describe(objects):
        pods = list_pod_templates(objects).values()
        labels = {label for pod in pods for label in pod["metadata"]["labels"].items()}
        return {*objects, *labels, *re.findall(r'"secretName": "(.*?)"', json.dumps(objects))}

    assert describe(render(**OPTIONS)).isdisjoint(describe(render("shop", members=5, **OPTIONS)))


def test_only_the_members_are_in_their_services_and_all_their_clients_pass_the_policy():
    objects = render(**OPTIONS)
    (rule,) = objects["networkpolicy/rafthttp"]["spec"]["ingress"]
    admitted = [peer["podSelector"]["matchLabels"] for peer in rule["from"]]
    for name, pod in list_pod_templates(objects).items():
        labels = pod["metadata"]["labels"].items()
        is_selected = objects["service/rafthttp"]["spec"]["selector"].items() <= labels
        assert is_selected == (name == "statefulset/rafthttp")
        is_admitted = any(selector.items() <= labels for selector in admitted)
        assert is_admitted == (name != "deployment/rafthttp-backups")


def test_prometheus_gets_each_member_once_also_one_that_is_not_ready():
    objects = render(**OPTIONS)
    selector = objects["servicemonitor/rafthttp"]["spec"]["selector"]["matchLabels"].items()
    selected = [
        name for name, one in objects.items() if selector <= one["metadata"]["labels"].items()
    ]
    assert selected == ["service/rafthttp-members"]


def test_every_pod_is_restricted_and_only_the_hooks_can_use_the_api():
    pods = list_pod_templates(render(**OPTIONS))
    assert len(pods) == 6
    for name, pod in pods.items():
        spec = pod["spec"]
        assert spec["securityContext"]["runAsNonRoot"]
        assert spec["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}
        (container,) = spec["containers"]
        assert container["securityContext"]["allowPrivilegeEscalation"] is False
        assert container["securityContext"]["capabilities"] == {"drop": ["ALL"]}
        assert spec.get("automountServiceAccountToken", True) == name.startswith("job/")


def test_the_chart_makes_no_secret_and_a_worker_gets_only_the_key_of_clients():
    objects = render(existingSecret="1234", **OPTIONS)
    assert not any(name.startswith("secret/") for name in objects)
    secrets = {
        name: [
            volume["secret"]["secretName"]
            for volume in pod["spec"]["volumes"]
            if "secret" in volume
        ]
        for name, pod in list_pod_templates(objects).items()
    }
    assert secrets.pop("deployment/rafthttp-worker") == ["rafthttp-client"]
    assert secrets.pop("deployment/rafthttp-backups") == []
    assert list(secrets.values()) == [["1234"]] * 4


def test_without_its_secret_nothing_has_tls():
    # `test_a_plain_manifest_is_what_the_chart_renders` compares the members field by field.
    objects = render(maintenance=True, **OPTIONS)
    del objects["configmap/rafthttp-hooks"]  # the check must refuse to turn TLS off unasked
    assert not re.findall("tls|TLS|https|probe.py", json.dumps(objects))


def test_with_tls_each_pod_that_connects_has_the_files_and_gets_renewals():
    pods = list_pod_templates(render(tlsSecret="1234", maintenance=True, **OPTIONS))
    assert "tls" not in json.dumps(pods.pop("deployment/rafthttp-backups"))
    assert len(pods) == 6
    for pod in pods.values():
        (secret,) = (one["secret"] for one in pod["spec"]["volumes"] if one["name"] == "tls")
        assert secret["secretName"] == "1234"
        assert secret["defaultMode"] == 0o440
        assert pod["spec"]["securityContext"]["fsGroup"]
        mount = {"name": "tls", "mountPath": "/tls", "readOnly": True}  # and no subPath
        assert mount in pod["spec"]["containers"][0]["volumeMounts"]
        keys = {f"/tls/{item['path']}": item["key"] for item in secret["items"]}
        variables = read_variables(pod)
        used = [keys[variables[f"RAFTHTTP_TLS_{name}"]] for name in ("CERT", "KEY", "CA")]
        assert used == ["tls.crt", "tls.key", "ca.crt"]


def test_with_tls_the_probes_run_the_charts_program_as_often_as_without():
    objects = render(tlsSecret="t")
    (member,) = list_pod_templates(objects)["statefulset/rafthttp"]["spec"]["containers"]
    (plain,) = list_pod_templates(render())["statefulset/rafthttp"]["spec"]["containers"]
    for kind in ("startup", "liveness", "readiness"):
        probe = member[f"{kind}Probe"]
        assert probe["exec"]["command"][-2:] == ["/probe/probe.py", kind]
        for key in ("periodSeconds", "failureThreshold"):
            assert probe.get(key) == plain[f"{kind}Probe"].get(key)
    program = (CHART / "files/member/probe.py").read_text()
    assert objects["configmap/rafthttp-probe"]["data"] == {"probe.py": program}


def test_the_guides_certificate_has_the_names_that_members_and_prometheus_expect():
    (certificate,) = parse(block(GUIDE, "kind: Certificate"))
    (values,) = parse(block(GUIDE, "tlsSecret:"))
    secret = certificate["spec"]["secretName"]
    objects = render(members=5, **values, **OPTIONS)
    members = read_variables(list_pod_templates(objects)["statefulset/rafthttp"])
    hosts = members["RAFTHTTP_MEMBERS"].replace(":8101", "").split(",")
    assert set(hosts) <= set(certificate["spec"]["dnsNames"])
    (endpoint,) = objects["servicemonitor/rafthttp"]["spec"]["endpoints"]
    assert endpoint["scheme"] == "https"
    assert endpoint["tlsConfig"] == {
        "serverName": hosts[0],
        "ca": {"secret": {"name": secret, "key": "ca.crt"}},
        "cert": {"secret": {"name": secret, "key": "tls.crt"}},
        "keySecret": {"name": secret, "key": "tls.key"},
    }


def test_the_guide_gives_your_pods_what_the_charts_worker_has():
    (example,) = parse(block(GUIDE, "volumeMounts:"))
    pods = list_pod_templates(render(tlsSecret="rafthttp-tls", **OPTIONS))
    worker = pods["deployment/rafthttp-worker"]["spec"]
    for key in ("env", "volumeMounts"):
        assert all(one in worker["containers"][0][key] for one in example["containers"][0][key])
    assert example["securityContext"].items() <= worker["securityContext"].items()
    (volume,) = example["volumes"]
    secrets = {one["name"]: one.get("secret") for one in worker["volumes"]}
    assert volume["secret"].items() <= secrets[volume["name"]].items()


def test_with_tls_a_web_server_may_run_beside_the_members_own_port():
    (values,) = parse(block(GUIDE, '--port, "8000"'))
    assert template(tlsSecret="t", **values).returncode == 0


def test_a_rollback_runs_the_hooks_and_a_first_installation_does_not():
    objects = render()
    events = {
        job: objects[f"job/rafthttp-{job}"]["metadata"]["annotations"]["helm.sh/hook"]
        for job in ("check", "replace")
    }
    assert events == {"check": "pre-upgrade,pre-rollback", "replace": "post-upgrade,post-rollback"}
    programs = {path.name: path.read_text() for path in CHART.glob("files/*.py")}
    assert objects["configmap/rafthttp-hooks"]["data"] == programs


def test_a_maintenance_runs_no_member_worker_or_backup():
    objects = render(maintenance=True, **OPTIONS)
    (container,) = objects["statefulset/rafthttp"]["spec"]["template"]["spec"]["containers"]
    assert container["command"] == ["sleep", "infinity"]
    assert objects["deployment/rafthttp-worker"]["spec"]["replicas"] == 0
    assert objects["cronjob/rafthttp-backup"]["spec"]["suspend"] is True


def test_a_rollback_to_a_maintenance_may_not_stop_the_cluster():
    objects = render(maintenance=True, allowDowntime=True)
    pods = list_pod_templates(objects)
    assert read_variables(pods["job/rafthttp-check"])["ALLOW_DOWNTIME"] == "true"
    assert read_variables(pods["job/rafthttp-check-rollback"])["ALLOW_DOWNTIME"] == "false"
    annotations = objects["job/rafthttp-check-rollback"]["metadata"]["annotations"]
    assert annotations["helm.sh/hook"] == "pre-rollback"


def test_a_long_start_and_the_annotations_of_jobs_reach_their_pods():
    pods = list_pod_templates(render(startupSeconds=3600, jobAnnotations={"a": "no"}, **OPTIONS))
    probe = pods["statefulset/rafthttp"]["spec"]["containers"][0]["startupProbe"]
    assert probe["periodSeconds"] * probe["failureThreshold"] == 3600
    assert read_variables(pods["job/rafthttp-replace"])["STARTUP_SECONDS"] == "3600"
    annotated = {name for name, pod in pods.items() if "annotations" in pod["metadata"]}
    assert annotated == {"job/rafthttp-check", "job/rafthttp-replace", "cronjob/rafthttp-backup"}


def test_the_users_text_stays_text():
    texts = [
        "8101",
        "no",
        "",
        "a: b # c",
        "{{ fail }}",
        "x\n---\nkind: y",
        "'\"\\",
        "<no value>",
        "*é&",
    ]
    variables = [{"name": f"V{number}", "value": text} for number, text in enumerate(texts)]
    variables.append({"name": "CELERY_RESULT_BACKEND", "value": "django-db"})
    variables.append({"name": "HOME", "value": "/data/home"})
    annotations = {variable["name"]: variable["value"] for variable in variables}
    program = {"command": texts, "env": variables}
    objects = render(
        podAnnotations=annotations,
        storage={"className": "010"},
        worker={"enabled": True, **program},
        backup={"enabled": True, "schedule": "*/5 * * * *", "keep": 1_000_000},
        **program,
    )
    pods = list_pod_templates(objects)
    for name in ("statefulset/rafthttp", "deployment/rafthttp-worker"):
        (container,) = pods[name]["spec"]["containers"]
        assert container["command"] == texts
        assert container["env"][-len(variables) :] == variables
        assert len(read_variables(pods[name])) == len(container["env"])
    assert pods["statefulset/rafthttp"]["metadata"]["annotations"] == annotations
    (claim,) = objects["statefulset/rafthttp"]["spec"]["volumeClaimTemplates"]
    assert claim["spec"]["storageClassName"] == "010"
    assert objects["cronjob/rafthttp-backup"]["spec"]["schedule"] == "*/5 * * * *"
    backup = pods["cronjob/rafthttp-backup"]
    assert read_variables(backup)["KEEP"] == "1000000"
    script = backup["spec"]["containers"][0]["command"][-1].replace("$$", "$")  # as a kubelet does
    assert script == (CHART / "files/backup.sh").read_text()


@pytest.mark.parametrize(
    ("values", "cause"),
    [
        ({"image": ""}, "Name the members' image"),
        ({"image": {"tag": "1"}}, "image"),
        ({"replicas": 5}, "replicas"),
        ({"members": 0}, "members"),
        ({"memory": "512m"}, "memory"),  # half a byte, to Kubernetes
        ({"maintenance": "false"}, "maintenance"),
        ({"command": "rafthttp member"}, "command"),
        ({"backup": {"enable": True}}, "enable"),
        ({"env": [{"name": "RAFTHTTP_MEMBERS", "value": "a:1"}]}, "sets RAFTHTTP_MEMBERS itself"),
        ({"tlsSecret": True}, "tlsSecret"),
        ({"tlsSecret": "t", "env": [{"name": "RAFTHTTP_TLS_CA"}]}, "sets RAFTHTTP_TLS_CA itself"),
        ({"tlsSecret": "t", "command": ["rafthttp", "member", "--", "uvicorn"]}, "add --listen"),
        ({"fullnameOverride": "a" * 46}, "at most 45"),
        ({"fullnameOverride": "1st"}, "begin with a letter"),
        ({"fullnameOverride": "no"}, "not read it as a text"),
    ],
)
def test_a_mistyped_value_gets_a_message_that_names_it(values, cause):
    done = template(**values)
    assert done.returncode == 1
    assert cause in done.stderr


@pytest.mark.wide
def test_the_guide_names_only_objects_that_its_values_and_flags_render():
    not_values = (block(GUIDE, "kind: Certificate"), block(GUIDE, "volumeMounts:"))
    values = {}
    for code in blocks(GUIDE, "yaml"):
        if code not in not_values:
            values |= parse(code)[0]
    commands = "".join(blocks(GUIDE, "console"))
    objects = {}
    for release, flags in re.findall(r"helm (?:install|upgrade) (\S+) deploy/helm (.*)", commands):
        flags = flags.replace("-f values.yaml", "").replace("--timeout 30m", "")
        objects |= render(release, *shlex.split(flags), **values)
    named = set(re.findall(r"\b(?:statefulset|deployment|cronjob)/\S+", commands))
    assert len(named) == 3
    assert named <= set(objects)
    created = set(re.findall(r"create secret generic (\S+)", commands))
    assert created >= set(re.findall(r'"secretName": "(.*?)"', json.dumps(objects)))
