"""Given several members, a command uses one that works, and sends its change once."""

import asyncio
import socket

import pytest

from harness.servers.in_process import address_of
from harness.servers.typed_nodes import Empty, TypedNodes
from rafthttp import Outcome, cli
from rafthttp.cli.asking import find_member
from rafthttp.cli.output import ExitCode
from rafthttp.http import Administrator
from rafthttp.raft.errors import ForwardError


async def run(directory, addresses, *arguments):
    url = f"rafthttp://{','.join(addresses)}/shop?stale=true"
    line = [*arguments, "--url", url, "--secret-file", str(directory / "secret")]
    return await asyncio.to_thread(cli.run, line)


@pytest.mark.wide
async def test_commands_pass_over_a_member_that_is_down_and_one_that_has_left(tmp_path, capsys):
    with socket.socket() as down:
        down.bind(("127.0.0.1", 0))
        async with TypedNodes(tmp_path, Empty, 2) as nodes:
            leader = nodes.running[nodes.leader]
            follower = nodes.running[1 - nodes.leader]
            await follower.leave()
            await leader.cache.set("key", "value")
            addresses = [address_of(down), follower.address, leader.address]
            for line in ("status", "queue list", "release hold", f"backup {tmp_path}/backup"):
                assert await run(tmp_path, addresses, *line.split()) == ExitCode.DONE
            assert f"{leader.id} is healthy" in capsys.readouterr().out


async def test_each_member_is_named_if_none_answers(tmp_path, capsys):
    assert cli.run(["secret", str(tmp_path / "secret")]) == ExitCode.DONE
    with socket.socket() as first, socket.socket() as second:
        first.bind(("127.0.0.1", 0))
        second.bind(("127.0.0.1", 0))
        addresses = [address_of(first), address_of(second)]
        assert await run(tmp_path, addresses, "remove", "n1") == ExitCode.FAILED
    error = capsys.readouterr().err
    assert all(address in error for address in addresses)


async def test_a_change_with_an_unknown_outcome_goes_to_no_second_member(tmp_path, monkeypatch):
    asked = []

    async def overview(_, member, timeout):
        return {"asked": member, "leader": member}

    async def transfer(_, member, to, timeout):
        asked.append(member)
        raise ForwardError("the connection was lost", outcome=Outcome.UNKNOWN)

    monkeypatch.setattr(Administrator, "overview", overview)
    monkeypatch.setattr(Administrator, "transfer", transfer)
    assert cli.run(["secret", str(tmp_path / "secret")]) == ExitCode.DONE
    assert await run(tmp_path, ["a:1", "b:2"], "transfer") == ExitCode.OUTCOME_UNKNOWN
    assert asked == ["a:1"]


def test_the_field_decides_who_is_a_member_whatever_the_headline_says():
    cut_off = {"asked": "a", "leader": None, "servers": []}
    overviews = {
        "outsider": cut_off | {"is_member": False, "headline": "other words"},
        "member": cut_off | {"is_member": True, "headline": "b is not a member"},
    }
    assert find_member(list(overviews), overviews.get)[0] == "member"
