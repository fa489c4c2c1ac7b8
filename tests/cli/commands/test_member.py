"""What `rafthttp member` makes of its arguments and variables before it starts a member."""

import os
from unittest.mock import Mock

from rafthttp import cli
from rafthttp.cli.commands import member
from rafthttp.cli.table import parser_of


def test_member_list_points_to_status_unless_there_is_such_a_module(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(member, "_run_member", Mock(return_value=0))
    assert cli.run(["member", "list"]) == 2
    assert "`rafthttp status` lists the members" in capsys.readouterr().err
    (tmp_path / "app").mkdir()
    (tmp_path / "app" / "list.py").touch()
    assert cli.run(["member", "list", "--chdir", "app"]) == 0


def test_a_relative_directory_for_reads_begins_where_the_command_runs(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(os, "environ", {"RAFTHTTP_READS_DIR": "reads"})
    member._export_settings(parser_of("member").read(["--listen", "127.0.0.1:8100"]))
    assert os.environ["RAFTHTTP_READS_DIR"] == str(tmp_path / "reads")
