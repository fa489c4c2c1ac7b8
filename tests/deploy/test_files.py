"""Rules that hold for every unit and every manifest of deploy/, checked on their text."""

import re
import shlex

import pytest

from harness.pages import ROOT, block
from harness.processes.program import Program

SYSTEMD = "docs/deploy/systemd.md"
KEY_VALUE = "docs/embed/key-value.md"
DEPLOY = ROOT / "deploy"


def list_files(pattern, containing=""):
    paths = [path for path in sorted(DEPLOY.glob(pattern)) if containing in path.read_text()]
    assert paths
    return [str(path.relative_to(DEPLOY)) for path in paths]


def values(file, key):
    return re.findall(rf"^{key}=(.*)", (DEPLOY / file).read_text(), re.MULTILINE)


@pytest.mark.parametrize("unit", list_files("*/*.service"))
def test_a_kill_for_lack_of_memory_stops_no_unit(unit):
    assert values(unit, "OOMPolicy") == ["continue"]


@pytest.mark.parametrize("unit", list_files("*/*.service"))
def test_each_unit_has_a_home_that_it_can_write(unit):
    (directory,) = values(unit, "CacheDirectory")
    assert f"HOME=%C/{directory}" in values(unit, "Environment")


@pytest.mark.parametrize("unit", list_files("*/*.service"))
def test_exactly_the_commands_that_can_reload_have_a_reload(unit):
    (command,) = values(unit, "ExecStart")
    can_reload = command.split()[1] in {"member", "worker"}
    assert bool(values(unit, "ExecReload")) == can_reload
    assert bool(values(unit, "RuntimeDirectory")) == can_reload


@pytest.mark.parametrize("file", list_files("*/*.*", containing="LoadCredential="))
def test_each_credential_is_loaded_and_named_in_a_variable(file):
    loaded = {value.partition(":")[0] for value in values(file, "LoadCredential")}
    assert loaded == set(re.findall(r"RAFTHTTP_\w+=%d/([\w.]+)", (DEPLOY / file).read_text()))


@pytest.mark.parametrize("file", list_files("gunicorn/*", containing="[Service]"))
def test_each_unit_behind_nginx_trusts_its_authority(file):
    assert "RAFTHTTP_TLS_CA=%d/ca.crt" in values(file, "Environment")


@pytest.mark.parametrize("folder", ["celery", "gunicorn", "systemd"])
def test_a_change_of_the_secret_restarts_every_unit(folder):
    command = block(SYSTEMD, "try-restart $(cd").replace("$ systemctl try-restart", "echo")
    command = command.replace("/etc/systemd/system", folder)
    restarted = Program.check_output(["sh", "-c", command], cwd=DEPLOY, text=True)
    assert set(restarted.split()) == {path.name for path in DEPLOY.glob(f"{folder}/*.service")}


@pytest.mark.parametrize("unit", list_files("*/*.service", containing="--listen"))
def test_each_unit_with_a_port_of_its_own_loads_the_tokens(unit):
    assert "tokens:/etc/rafthttp/tokens" in values(unit, "LoadCredential")


@pytest.mark.parametrize(
    ("content", "has_token"),
    [
        (None, False),
        (b"", False),
        (b"\r\n  # revoked\r\n; revoked\n// revoked\n", False),
        ("# revoked\n".encode("utf-8-sig"), False),
        ("# revoked\n".encode("utf-16"), False),
        (b"f00d", True),
        (b"/f00d+==\n", True),
        (b"# for metrics\n  prometheus:f00d # new\n", True),
        ("f00d\r\n".encode("utf-16"), True),
    ],
)
def test_the_member_gets_the_token_file_only_if_it_has_a_token(tmp_path, content, has_token):
    if content is not None:
        (tmp_path / "tokens").write_bytes(content)
    (tmp_path / "%N.environment").write_text("of the previous start")
    (command,) = values("celery/rafthttp.service", "ExecStartPre")
    command = command.removeprefix("+").replace("/etc/rafthttp/", "").replace("%t/", "")
    Program.run(shlex.split(command), cwd=tmp_path, check=True)
    expected = "RAFTHTTP_TOKEN_FILE=%d/tokens\n" if has_token else ""
    assert (tmp_path / "%N.environment").read_text() == expected


@pytest.mark.parametrize("manifest", list_files("*/*.yaml", containing="kind: StatefulSet"))
def test_each_manifest_keeps_its_members_apart_and_gives_them_a_home(manifest):
    text = (DEPLOY / manifest).read_text()
    assert re.search(r"^ +minDomains: 3\b", text, re.MULTILINE)
    assert "- {name: HOME, value: /tmp}" in text
    assert "- {name: tmp, mountPath: /tmp}" in text


def test_the_manifests_of_member_and_service_differ_only_in_their_command():
    """So the same image, restart.sh and restore.yaml serve both."""
    service_file = ROOT / block(KEY_VALUE, "kubectl apply").split()[-1]
    service = re.sub("#.*", "", service_file.read_text()).strip()
    member = re.sub("#.*", "", (DEPLOY / "celery/kubernetes.yaml").read_text()).strip()
    assert "[rafthttp, serve," in service
    assert service.replace("[rafthttp, serve,", "[rafthttp, member,") == member


def test_the_unit_for_another_user_is_whole_and_has_nothing_of_the_member():
    """systemd gives a unit's user its credentials, and all files in its directories."""
    keys = [line.partition("=")[0] for line in block(SYSTEMD, "User=shop").splitlines()]
    assert "ExecStart" in keys  # single lines would be added to a copy of the worker's unit
    assert not {"StateDirectory", "CacheDirectory", "RuntimeDirectory"}.intersection(keys)
    assert "/etc/rafthttp/secret" not in block(SYSTEMD, "User=shop")
