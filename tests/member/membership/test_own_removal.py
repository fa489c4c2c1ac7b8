"""A member whose removal is committed says so once and stops campaigning, and no other (S58)."""

import pytest

from harness.servers.typed_nodes import Empty, TypedNodes
from harness.waiting import until
from rafthttp.member.membership import find_members
from rafthttp.member.membership.formation import CommittedMembers
from rafthttp.raft.core.election import may_campaign

pytestmark = pytest.mark.slow


def campaigns(node):
    return may_campaign(node.raft._driver.core._server)


def reports(caplog):
    return caplog.text.count("left its cluster, or was removed. To add it again")


@pytest.mark.wide
@pytest.mark.parametrize("leads", [False, True])
@pytest.mark.parametrize("how", ["leave", "remove"])
async def test_a_removed_member_says_so_once_in_each_run(how, leads, tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(find_members, "_PAUSE_SECONDS", 0.05)
    async with TypedNodes(tmp_path, Empty, 2) as nodes:
        await nodes.running[0].cache.set("key", "value")
        number = nodes.leader if leads else 1 - nodes.leader
        node = nodes.running[number]
        if how == "leave":
            await node.leave()
        else:
            await nodes.running[nodes.leader].raft.remove_server(node.id)
        await until(lambda: reports(caplog))
        await nodes.running[1 - number].cache.set("key", "value")
        assert (reports(caplog), campaigns(node), node.is_member) == (1, False, False)

        await nodes.stop(number)
        node = await nodes.start(number)
        await until(lambda: reports(caplog) > 1)
        assert (reports(caplog), campaigns(node), node.is_member) == (2, False, False)

        await nodes.running[1 - number].raft.add_voter(node.id, node.address)
        await until(lambda: campaigns(node) and node.is_member, "a member again")
        assert reports(caplog) == 2


@pytest.mark.wide
async def test_a_follower_that_was_removed_answers_stale_reads_and_has_not_left(
    tmp_path, monkeypatch, caplog
):
    monkeypatch.setattr(find_members, "_PAUSE_SECONDS", 0.05)
    async with TypedNodes(tmp_path, Empty, 2) as nodes:
        number = 1 - nodes.leader
        node = nodes.running[number]
        await node.cache.set("key", "value")
        assert await node.cache.get("key", stale=True) == "value"
        await nodes.running[nodes.leader].raft.remove_server(node.id)
        await until(lambda: reports(caplog))
        assert await node.cache.get("key", stale=True) == "value"
        await nodes.stop(number)
        assert not (await nodes.start(number)).has_left


async def test_only_a_newer_configuration_without_the_member_shows_its_removal(tmp_path):
    async with TypedNodes(tmp_path, Empty, 2) as nodes:
        node = nodes.running[1 - nodes.leader]
        removal = node._runner.parts().membership._removal
        index = node.raft.get_configuration().index
        removal.compare(CommittedMembers(index - 1, ("other",)))
        removal.compare(CommittedMembers(index + 1, ("other", node.id)))
        assert campaigns(node)
        removal.compare(CommittedMembers(index + 1, ("other",)))
        assert not campaigns(node)
