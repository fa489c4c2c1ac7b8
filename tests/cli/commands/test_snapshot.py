"""`rafthttp snapshot --erase` leaves no deleted byte in a member's files, or says why not."""

import asyncio
import itertools
import json
import logging

import pytest

from harness.hosts.servers import TODAY
from harness.raft.byte_search import files_with
from harness.releases.clusters import KeyValueCluster
from harness.releases.library import PREVIOUS, build
from harness.servers.typed_nodes import TypedNodes
from harness.waiting import until
from rafthttp import StateMachine, cli, command
from rafthttp.features.cache.namespace import Namespace
from rafthttp.features.cache.operations import Delete
from rafthttp.features.queues import calls
from rafthttp.http import Role, read_secrets, role_key, write_secret
from rafthttp.state.sessions import table

PRIVATE = b"ada@example.org"
SMALL_AND_LARGE = {"small": PRIVATE, "large": PRIVATE * 20_000}


class Users(StateMachine):
    profiles: dict[str, bytes]

    @command
    def put(self, name: str, profile: bytes) -> None:
        self.profiles[name] = profile

    @command
    def delete(self, name: str) -> None:
        del self.profiles[name]

    @command
    def pop(self, name: str) -> bytes:
        return self.profiles.pop(name)


@pytest.fixture
def run(tmp_path, capsys):
    async def run(node, *arguments, code=0, key="secret"):
        """Return the lines of the output."""
        at = "--url", node.address, "--secret-file", str(tmp_path / key)
        exit_code = await asyncio.to_thread(cli.run, [*arguments, *at])
        output = "".join(capsys.readouterr())
        assert exit_code == code, output
        return output.splitlines()

    return run


@pytest.mark.wide
async def test_deleted_values_of_the_state_the_cache_and_queues_leave_each_member(tmp_path, run):
    async with TypedNodes(tmp_path, Users) as nodes:
        first = nodes.running[0]
        await first.call(Users.put, "bob", b"bob@example.org")
        for name, value in SMALL_AND_LARGE.items():
            await first.call(Users.put, name, value)
            await first.cache.set(f"{name}:{PRIVATE.decode()}", value, ttl=3600)
            await first._ask(calls.put("mail", value, delay=3600 * (name == "small")))
        for node in nodes.running.values():
            await node.linearizable()
            await run(node, "snapshot")
        for name in SMALL_AND_LARGE:
            await first.call(Users.delete, name)
            await first.cache.delete(f"{name}:{PRIVATE.decode()}")
        await run(first, "queue", "purge", "mail")

        for node in nodes.running.values():
            data_dir = tmp_path / node.id
            await run(node, "snapshot")
            assert len(files_with(data_dir, PRIVATE)) >= 2, "the log and an older snapshot have it"
            lines = await run(node, "snapshot", "--erase")
            assert files_with(data_dir, PRIVATE) == []
            assert files_with(data_dir, b"bob@example.org")
            others = [other for other in nodes.running.values() if other is not node]
            assert lines[1:] == [
                "Still to erase, unless you have done so since the deletion:",
                *(f"  {other.id} at {other.address}" for other in others),
                "It has found no backup in its data directory",
            ]

        for number in range(3):
            await nodes.stop(number)
        for number in range(3):
            await nodes.start(number)
        for node in nodes.running.values():
            assert (await node.read()).profiles == {"bob": b"bob@example.org"}
    assert files_with(tmp_path, PRIVATE) == []


@pytest.mark.slow
async def test_backups_and_other_files_are_named_and_stay(tmp_path, run):
    data_dir = tmp_path / "n1"
    write_to = ["migrations/before-2.partial", "monday.tar.gz", "old/\x1b[2Jtuesday"]
    async with TypedNodes(tmp_path, Users, 1) as nodes:
        node = nodes.running[0]
        await node.call(Users.put, "ada", PRIVATE)
        for name in write_to:
            (data_dir / name).parent.mkdir(exist_ok=True)
            await run(node, "backup", str(data_dir / name))
        await node.call(Users.delete, "ada")
        write_secret(tmp_path / "key", role_key(read_secrets(tmp_path / "secret")[0], Role.ADMIN))

        (line,) = await run(node, "snapshot", "--erase", "--json", key="key")
        (state,) = data_dir.glob("snapshots/*/state.bin")
        assert json.loads(line) == {
            "member": "n1",
            "index": int(state.parent.name.split("-")[1]),
            "size_bytes": state.stat().st_size,
            "other_members": {},
            "backups": [str(data_dir / name) for name in write_to[:2]],
            "backup_count": 2,
            "other_files": [str(data_dir / write_to[2])],
            "other_file_count": 1,
            "is_state_on_disk": False,
            "is_shared_memory_cleared": True,
        }
        assert files_with(data_dir, PRIVATE) == write_to

        for number in range(50):
            (data_dir / f"{number}.tgz").write_text("backup")
        assert (await run(node, "snapshot", "--erase"))[-3:] == [
            "  and 2 more",
            "It has neither read nor changed these other files there:",
            rf"  {data_dir}/old/\x1b[2Jtuesday",
        ]
        (line,) = await run(node, "snapshot", "--json")
        assert list(json.loads(line)) == ["member", "index", "size_bytes"]


@pytest.mark.wide
async def test_all_erases_on_voters_and_others_and_names_a_member_that_is_down(tmp_path, run):
    async with TypedNodes(tmp_path, Users) as nodes:
        leader = nodes.running[nodes.leader]
        away = (nodes.leader + 1) % 3
        away_id = nodes.running[away].id
        await nodes.running[away].call(Users.put, "ada", PRIVATE)
        await leader.raft.demote_voter(away_id)
        await nodes.stop(away)
        await leader.call(Users.delete, "ada")

        lines = await run(leader, "snapshot", "--erase", "--all", code=1)
        assert {line.split()[0]: line.split()[2] for line in lines[-3:]} == {
            name: "not" if name == away_id else "done" for name in ("n1", "n2", "n3")
        }
        assert {name.split("/")[0] for name in files_with(tmp_path, PRIVATE)} == {away_id}

        await nodes.start(away)
        assert "Members that are done: 3 of 3" in await run(leader, "snapshot", "--erase", "--all")
        assert files_with(tmp_path, PRIVATE) == []


@pytest.mark.wide
async def test_a_member_that_has_left_says_to_destroy_its_directory(tmp_path, run, caplog):
    caplog.set_level(logging.INFO, "rafthttp.node")
    async with TypedNodes(tmp_path, Users) as nodes:
        node = nodes.running[(nodes.leader + 1) % 3]
        await node.call(Users.put, "ada", PRIVATE)
        await node.linearizable()
        await run(node, "snapshot")
        await run(node, "leave")
        (line,) = await run(node, "snapshot", "--erase", code=1)
        assert f"{node.id} has erased nothing: {node.id} left its cluster" in line
        assert "destroy its data directory" in line
        lines = await run(node, "snapshot", "--erase", "--all", code=1)
        (row,) = (line for line in lines[-3:] if line.startswith(node.id))
        assert "not done" in row
        assert "destroy its" in row
    for request in ("for a snapshot", "to leave", "for an erasure"):
        assert f"{node.id}: asked {request} by administrator at 127.0.0.1" in caplog.messages


@pytest.mark.slow
async def test_the_key_of_clients_erases_nothing(tmp_path, run):
    async with TypedNodes(tmp_path, Users, 1) as nodes:
        node = nodes.running[0]
        await node.call(Users.put, "ada", PRIVATE)
        await node.call(Users.delete, "ada")
        write_secret(tmp_path / "key", role_key(read_secrets(tmp_path / "secret")[0], Role.CLIENT))
        await run(node, "snapshot", "--erase", key="key", code=1)
        assert files_with(tmp_path, PRIVATE)


@pytest.mark.slow
async def test_a_remembered_result_stays_as_long_as_the_manual_says(tmp_path, run, monkeypatch):
    async def is_left():
        await run(node, "snapshot", "--erase")
        return bool(files_with(tmp_path, PRIVATE))

    assert (table.SESSION_TTL_NS, table.KEY_TTL_NS) == (3600 * 10**9, 24 * 3600 * 10**9)
    assert table.STEP_NS_MAX == 60 * 10**9
    async with TypedNodes(tmp_path, Users, 1) as nodes:
        node = nodes.running[0]
        await node.call(Users.put, "ada", PRIVATE)
        await node.call(Users.pop, "ada")
        assert await is_left()
        await node.call(Users.put, "ada", b"the next write of this process")
        assert not await is_left()

        await node.call(Users.put, "ada", PRIVATE)
        await node.call_once("key", Users.pop, "ada")
        await node.call(Users.put, "ada", b"the next write of this process")
        assert await is_left()


def test_an_expired_key_stays_as_long_as_the_manual_says():
    ttl_ns = 14 * 24 * 3600 * 10**9
    space = Namespace()
    space.write([("deleted", PRIVATE, ttl_ns), ("expired", PRIVATE, ttl_ns)], 0)
    later_ns = ttl_ns + 600 * 10**9
    assert space.trim(later_ns, 10) == 0
    Delete(namespace="sessions", size_bytes_max=0, keys=["deleted"]).apply(space, later_ns)
    assert list(space.records) == ["expired"]
    space.trim(ttl_ns + ttl_ns // 64, 10)
    assert not space.records


@pytest.mark.wide
async def test_a_member_without_a_quorum_erases_nothing(tmp_path, run):
    async with TypedNodes(tmp_path, Users) as nodes:
        number = (nodes.leader + 1) % 3
        node = nodes.running[number]
        await node.call(Users.put, "ada", PRIVATE)
        await node.call(Users.delete, "ada")
        for other in {0, 1, 2} - {number}:
            await nodes.stop(other)
        (line,) = await run(node, "snapshot", "--erase", code=3)
        assert f"{node.id} has erased nothing: it cannot catch up with a leader" in line
        assert files_with(tmp_path / node.id, PRIVATE)


@pytest.mark.wide
async def test_a_member_that_has_missed_the_deletion_first_catches_up(tmp_path, run):
    async with TypedNodes(tmp_path, Users) as nodes:
        leader = nodes.running[nodes.leader]
        away = (nodes.leader + 1) % 3
        await nodes.running[away].call(Users.put, "ada", PRIVATE)
        await nodes.stop(away)
        await leader.call(Users.delete, "ada")
        await run(leader, "snapshot", "--erase")
        node = await nodes.start(away)
        await run(node, "snapshot", "--erase")
        assert files_with(tmp_path / node.id, PRIVATE) == []
        assert (await node.read()).profiles == {}


@pytest.mark.wide
async def test_no_write_is_lost_while_all_members_erase(tmp_path, run):
    numbers = itertools.count()
    acknowledged = {}
    done = asyncio.Event()

    async def write(node):
        while not done.is_set():
            name = str(next(numbers))
            await node.call(Users.put, name, name.encode())
            acknowledged[name] = name.encode()

    async with TypedNodes(tmp_path, Users) as nodes:
        async with asyncio.TaskGroup() as writers:
            for node in 2 * list(nodes.running.values()):
                writers.create_task(write(node))
            await until(lambda: len(acknowledged) > 20)
            for node in 3 * list(nodes.running.values()):
                await nodes.running[0].call(Users.put, "ada", PRIVATE)
                await nodes.running[0].call(Users.delete, "ada")
                await run(node, "snapshot", "--erase")
                assert files_with(tmp_path / node.id, PRIVATE) == []
            done.set()
        for node in nodes.running.values():
            assert (await node.read()).profiles == acknowledged


@pytest.mark.wide
def test_a_killed_member_of_the_key_value_service_erases_and_is_killed_again(tmp_path):
    with KeyValueCluster(tmp_path) as cluster:
        cluster.start(TODAY)
        cluster.write(3)
        for name, value in SMALL_AND_LARGE.items():
            cluster.request(
                "PUT", f"/kv/{name}-{PRIVATE.decode()}", *cluster.members, content=value
            )
            cluster.request("DELETE", f"/kv/{name}-{PRIVATE.decode()}", *cluster.members)
        for member in cluster.members:
            cluster.kill(member)
            cluster.start(TODAY, member)
            assert files_with(cluster.data_dir(member), PRIVATE)
            cluster.command_line(TODAY, member, "snapshot", "--erase")
            assert files_with(cluster.data_dir(member), PRIVATE) == []
        for member in cluster.members:
            cluster.kill(member)
        cluster.start(TODAY)
        cluster.check_copies()


@pytest.mark.wide
def test_all_also_erases_on_members_of_the_previous_release(tmp_path, capsys):
    with KeyValueCluster(tmp_path) as cluster:
        cluster.start(build(PREVIOUS))
        cluster.write()
        cluster.start(TODAY, cluster.members[0])
        at = "--url", ",".join(cluster.members), "--secret-file", str(tmp_path / "secret")
        assert cli.run(["snapshot", "--erase", "--all", "--json", *at]) == 0
        members = json.loads(capsys.readouterr().out)["members"]
        assert {each["address"] for each in members if each["erasure"]} == set(cluster.members)
