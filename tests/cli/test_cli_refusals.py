"""Commands refuse wrong options before they write a file or ask a member."""

import pytest

from rafthttp import cli
from rafthttp.cli.commands.members import _check_removal
from rafthttp.cli.output import CommandFailedError, ExitCode

RESTORE = "restore backup --data-dir new"
MEMBERS = "--members 127.0.0.1:1,127.0.0.1:2"


@pytest.mark.parametrize(
    ("line", "says"),
    [
        ("backup -", "a backup cannot go to stdout"),
        ("secret file --client --admin", "--admin is not allowed with --client"),
        (f"{RESTORE} {MEMBERS}", "--address must be one of --members"),
        (f"{RESTORE} --address 127.0.0.1:1,127.0.0.1:2", "--address must be one HOST:PORT"),
        (f"{RESTORE} --members 127.0.0.1:port", "--members"),
    ],
)
def test_a_wrong_option_is_named(line, says, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    assert cli.run(line.split()) == ExitCode.USAGE
    assert says in capsys.readouterr().err
    assert not list(tmp_path.iterdir())


def overview(leader):
    servers = [
        {"id": name, "suffrage": "voter", "healthy": name != "n3", "answers": name != "n3"}
        for name in ("n1", "n2", "n3")
    ]
    return {"leader": leader, "servers": servers, "headline": "No leader", "detail": "Wait."}


@pytest.mark.parametrize(
    ("leader", "name", "says", "code"),
    [
        (None, "n3", "n3 was not removed. No leader", ExitCode.NOT_HEALTHY),
        ("n1", "n4", "n4 is no member; the members are n1, n2, n3", ExitCode.FAILED),
        ("n1", "n2", "lose its quorum. First start or remove n3", ExitCode.NOT_HEALTHY),
    ],
)
def test_a_removal_needs_a_leader_a_member_and_a_quorum_afterwards(leader, name, says, code):
    _check_removal(overview("n1"), "n3")
    _check_removal(overview("n1"), "n2", force=True)
    with pytest.raises(CommandFailedError, match=says) as raised:
        _check_removal(overview(leader), name)
    assert raised.value.code == code
