"""`rafthttp member list` is a question, unless the application has that name."""

from unittest.mock import Mock

from rafthttp import cli
from rafthttp.cli.commands import member


def test_member_list_points_to_status_unless_there_is_such_a_module(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(member, "_run_member", Mock(return_value=0))
    assert cli.run(["member", "list"]) == 2
    assert "`rafthttp status` lists the members" in capsys.readouterr().err
    (tmp_path / "app").mkdir()
    (tmp_path / "app" / "list.py").touch()
    assert cli.run(["member", "list", "--chdir", "app"]) == 0
