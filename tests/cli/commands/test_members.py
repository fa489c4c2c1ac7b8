"""`rafthttp remove` and `transfer` take what `status` shows of a member."""

import asyncio
from unittest.mock import AsyncMock

import pytest

from harness.servers.typed_nodes import Empty, TypedNodes
from rafthttp import cli
from rafthttp.cli.commands.members import _find_id
from rafthttp.cli.output import CommandFailedError
from rafthttp.http import Administrator

ADDRESS_BY_ID = {"n1": "Web:1", "old:1": "new:1", "n3": "old:1"}
"""The second member has moved, and the third has taken its first address."""
OVERVIEW = {"servers": [{"id": key, "address": value} for key, value in ADDRESS_BY_ID.items()]}


@pytest.mark.parametrize(
    ("text", "server_id"),
    [
        ("old:1", "old:1"),
        ("new:1", "old:1"),
        ("web:1", "n1"),
        ("https://Web:1/", "n1"),
        ("rafthttp://Web:1?tls=true", "n1"),
        ("Web:2", "Web:2"),
        ("Web", "Web"),
    ],
)
def test_an_exact_id_wins_over_an_address(text, server_id):
    assert _find_id(OVERVIEW, text) == server_id


@pytest.mark.parametrize("text", ["http://old:1", "rafthttp://Web:1/,new:1", "Web:1,gone:1"])
def test_a_text_for_several_servers_names_none(text):
    with pytest.raises(CommandFailedError, match="Give one id"):
        _find_id(OVERVIEW, text)


@pytest.mark.wide
async def test_a_member_is_made_leader_and_removed_by_its_url(tmp_path, monkeypatch):
    transfer = AsyncMock(return_value="n1")
    remove = AsyncMock()
    monkeypatch.setattr(Administrator, "transfer", transfer)
    monkeypatch.setattr(Administrator, "remove", remove)
    async with TypedNodes(tmp_path, Empty, 3) as nodes:
        first, second, _ = nodes.running.values()
        at = ["--timeout=60", "--url", first.address, "--secret-file", str(tmp_path / "secret")]
        for words, request, member in (
            (["transfer", "--to", f"http://{first.address}"], transfer, first),
            (["remove", f"rafthttp://{second.address}"], remove, second),
        ):
            assert await asyncio.to_thread(cli.run, [*words, *at]) == 0
            assert request.call_args.args[1] == member.id != member.address


@pytest.mark.wide
async def test_a_backup_with_a_short_timeout_says_that_its_member_has_left(tmp_path, capsys):
    async with TypedNodes(tmp_path, Empty, 3) as nodes:
        node = nodes.running[0]
        await node.leave()
        at = ["--timeout=3", "--url", node.address, "--secret-file", str(tmp_path / "secret")]
        assert await asyncio.to_thread(cli.run, ["backup", str(tmp_path / "b.tar.gz"), *at]) != 0
    assert "left its cluster" in capsys.readouterr().err
