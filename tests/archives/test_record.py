"""Each release has its archives, and the recorder works for the next one."""

import re

import pytest

from harness.archives import packing, record
from harness.archives.folder import open_archive
from harness.archives.scenes import SCENES
from harness.releases.library import PREVIOUS_NUMBER, ROOT

EARLIER = ("0.1", "0.2", "0.3", "0.6", "0.7", "0.8", "0.9", "0.10", "0.11", "0.12", "0.13")


def test_each_release_has_archives():
    changelog = (ROOT / "CHANGELOG.md").read_text("utf-8")
    released = re.findall(r"(?m)^## (\d+\.\d+)\S* \(\d{4}-", changelog)
    assert PREVIOUS_NUMBER in released
    recorded = {path.parent.name for path in packing.DATA.glob("*/*.tar.xz")}
    assert {*EARLIER, *released} <= recorded, "run `python -m harness.archives.record`"


def test_the_recorder_refuses_to_replace_archives(monkeypatch):
    monkeypatch.setattr(record, "RELEASE", PREVIOUS_NUMBER)
    monkeypatch.setattr(record, "record", pytest.fail)
    with pytest.raises(SystemExit, match="exists"):
        record.main()


@pytest.mark.wide
@pytest.mark.parametrize("name", SCENES)
def test_this_checkout_records_a_scene_and_opens_it(name, tmp_path, monkeypatch):
    monkeypatch.setattr(packing, "DATA", tmp_path / "archives")
    record.record(name, SCENES[name])
    folder, expected = open_archive(f"{record.RELEASE}/{name}", tmp_path / "opened")
    assert expected["read"]
    assert folder.run(expected["reading"])[-1] == expected["read"]
