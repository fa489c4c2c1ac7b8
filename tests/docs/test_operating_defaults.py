"""The guides for operators state the defaults of the code and of deploy/."""

import re

import pytest

from harness.pages import ROOT
from rafthttp.client.client import _TIMEOUT_SECONDS
from rafthttp.features.cache import records as cache
from rafthttp.features.jobs.task_settings import STOP_SECONDS
from rafthttp.node.supervision.task_supervisor import _END_SECONDS


def read_guide(name):
    return (ROOT / f"docs/{name}.md").read_text("utf-8")


@pytest.mark.parametrize(
    ("guide", "text"),
    [
        ("processes/run-a-member", f"running tasks only {STOP_SECONDS:g} s"),
        ("processes/run-a-member", f"Allow {_END_SECONDS:g} s more"),
        ("deploy/checklist", f"each has {cache.SIZE_BYTES_DEFAULT >> 20} MiB"),
        ("changes/deploy-a-change", f"timeout of {_TIMEOUT_SECONDS:g} s by default"),
    ],
)
def test_a_guide_has_the_default_of_the_code(guide, text):
    assert text in read_guide(guide)


@pytest.mark.parametrize(
    ("guide", "text", "file", "setting"),
    [
        (
            "deploy/checklist",
            "Celery {} seconds",
            "celery/celery-worker.service",
            "TimeoutStopSec=",
        ),
        ("deploy/checklist", "allow it {} seconds", "systemd/application.conf", "TimeoutStopSec="),
        ("operate/backups", "the newest {}.", "backup/rafthttp-backup.service", "BACKUP_KEEP="),
        ("operate/backups", "the newest {}.", "celery/compose.backup.yaml", "BACKUP_KEEP:-"),
        ("operate/backups", "{}:00 UTC", "backup/rafthttp-backup.timer", "OnCalendar="),
    ],
)
def test_a_guide_has_the_setting_of_the_deployed_file(guide, text, file, setting):
    (number,) = re.findall(rf"{setting}(\d+)", (ROOT / "deploy" / file).read_text())
    assert text.format(number) in read_guide(guide)
