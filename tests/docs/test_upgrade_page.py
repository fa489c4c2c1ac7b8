"""The commands of the upgrade page are those that work."""

from pathlib import Path

import pytest

from harness.archives.packing import unpack
from harness.pages import Terminal, block
from harness.waiting import TIMEOUT_SECONDS

UPGRADE = "docs/upgrade.md"
CHART = "docs/deploy/kubernetes.md"
REPAIR = "docs/deploy/kubernetes.md"


def test_the_steps_for_the_chart_are_those_that_the_test_of_kubernetes_runs() -> None:
    """`tests/deploy/check_kubernetes.py` takes them from the pages about the chart."""
    stop, start, wait = (set(line.split()) for line in block(UPGRADE, "$ helm").splitlines())
    maintenance = block(REPAIR, "rafthttp deploy/helm -f values.yaml --set maintenance")
    assert stop == {*maintenance.split(), "allowDowntime=true"}
    assert start == set(block(CHART, "helm upgrade").split())
    assert wait == set(block(CHART, "release wait").splitlines()[0].split())


@pytest.mark.wide
def test_an_operator_migrates_the_first_service(tmp_path: Path) -> None:
    unpack("0.1", "service_cluster", tmp_path)
    with Terminal(tmp_path) as terminal:
        serve = "rafthttp serve --id n{0} --listen 10.0.0.{0}:8101 --data-dir n{0}"
        refused = terminal.start(serve.format(1))
        refused.wait_for(f"run `rafthttp migrate {tmp_path / 'n1'} backup.tar.gz`")
        assert refused.wait(TIMEOUT_SECONDS) == 1
        role, _ = refused.output().splitlines()
        assert "has the role member" in role
        terminal.run(block(UPGRADE, "$ rafthttp migrate"))
        terminal.run(block(UPGRADE, "$ rafthttp restore"))
        terminal.run("$ rafthttp secret secret")
        for number in (1, 2, 3):
            terminal.start(
                f"{serve.format(number)}-new --secret-file secret"
                " --members 10.0.0.1:8101,10.0.0.2:8101,10.0.0.3:8101"
            )
        terminal.ready("10.0.0.3:8101", path="/readyz")
        terminal.run("$ rafthttp kv get greeting --url http://10.0.0.3:8101\nhello")
