"""Which interpreter starts a member process."""

import sys

import pytest

from rafthttp import ConfigError
from rafthttp.host.launch import member_command


def test_a_frozen_program_is_told_to_run_the_member_itself(monkeypatch, tmp_path):
    monkeypatch.setattr(sys, "frozen", True, raising=False)
    monkeypatch.setattr(sys, "executable", str(tmp_path / "daemon"))
    monkeypatch.setattr(sys, "prefix", str(tmp_path))
    monkeypatch.setattr(sys, "base_prefix", str(tmp_path))
    with pytest.raises(ConfigError, match=r"frozen program .* `with node\.in_thread\(\):`"):
        member_command("daemon")
