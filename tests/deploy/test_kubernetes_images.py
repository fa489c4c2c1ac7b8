"""The pods of `make test-kubernetes` find their programs, wherever the clone is."""

import sys
from pathlib import Path

import pytest

from harness.kubernetes import images, install
from harness.processes.program import Program


@pytest.mark.parametrize("volume", ["/tmp", "/data", "/app"])
def test_no_mount_of_a_pod_hides_the_python_of_a_clone(volume, monkeypatch):
    python = Path(volume, "clone/build/kubernetes/python")
    monkeypatch.setattr(images, "PYTHON", python)
    for image in images.IMAGES.values():
        (mount,) = (path for path, source in image.mounts().items() if source == python)
        assert not Path(mount).is_relative_to(volume)
        assert images.IMAGE_VARIABLES["PATH"].startswith(f"{mount}/bin:")
        assert images.IMAGE_VARIABLES["PYTHONTZPATH"].startswith(f"{mount}/")


def test_a_script_runs_where_its_python_is_mounted(tmp_path):
    installed = tmp_path / "installed"
    mounted = tmp_path / "mounted"
    script = installed / "bin/celery"
    script.parent.mkdir(parents=True)
    script.write_text(f"#!{installed}/bin/python\nexit 7\n")
    script.chmod(0o755)
    (installed / "bin/python").symlink_to("/bin/sh")

    install.relocate_scripts(installed, str(mounted))
    installed.rename(mounted)
    assert Program.run([mounted / "bin/celery"]).returncode == 7


def test_a_clone_that_the_cluster_would_hide_is_named_before_the_start(monkeypatch):
    monkeypatch.setattr(sys, "platform", "linux")
    monkeypatch.setattr(install, "ROOT", Path("/run/clone"))
    cause = "/run/clone to be outside /run, which the cluster's mount hides"
    assert cause in install.list_missing_requirements()
