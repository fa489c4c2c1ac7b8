"""Under a leader in Go, an erasure gives advice that works."""

import json

import pytest

from harness.waiting import wait_until
from rafthttp import cli


def transfer(leader, successor):
    leader.post("transfer", id=successor.id, address=successor.address)


def restart(leader, _successor):
    leader.terminate()
    leader.start()


@pytest.mark.parametrize("follow_advice", [transfer, restart])
def test_members_in_python_erase_once_one_of_them_leads(
    make_cluster, tmp_path, capsys, follow_advice
):
    def erase_all():
        at = "--url", python.address, "--secret-file", str(tmp_path / "cluster1/secret")
        assert cli.run(["snapshot", "--erase", "--all", "--json", *at]) == 1
        members = json.loads(capsys.readouterr().out)["members"]
        return {member["member"]: member["error"] for member in members}

    def python_leads():
        if cluster.wait_leader() is go:
            follow_advice(go, python)
        return cluster.wait_stable() is not go

    cluster = make_cluster("gpp")
    go, python, _ = cluster.members
    assert cluster.start_all() is go
    cluster.apply(b"a write")
    errors = erase_all()
    assert "A member in Python must lead first" in errors["p1"]
    assert "in Go, which cannot erase" in errors["g1"]

    wait_until(python_leads, "a member in Python leads")
    errors = erase_all()
    assert (errors["p1"], errors["p2"]) == (None, None)
    assert "in Go, which cannot erase" in errors["g1"]
