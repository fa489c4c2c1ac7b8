"""Clients and commands of the previous release work with today's members, and the other way round.

`applications/shop_client.py` checks commands, queries, exceptions and locks.
"""

import itertools
import json

import pytest

from harness.processes import preloads
from harness.releases.clusters import KeyValueCluster, TypedCluster
from rafthttp import Client
from rafthttp.version import VERSION

pytestmark = pytest.mark.wide


def use_client(library, cluster):
    """Repeats all earlier writes through a client, makes two more, and returns its fences."""
    numbers = map(str, range(len(cluster.acknowledged) + 2))
    environment = cluster.environment(library, cluster.members[0])
    output = library.run(environment, "shop_client", *numbers, preloaded=preloads.FASTAPI)
    writes, fences = json.loads(output).values()
    assert writes[:-2] == cluster.acknowledged
    cluster.acknowledged += writes[-2:]
    return fences


def test_clients_and_members_of_both_versions_work_together(release, today, tmp_path):
    with TypedCluster(tmp_path) as cluster:
        fences = []
        for members, other in ((release, today), (today, release)):
            cluster.start(members)
            if members is today:
                cluster.wait_for_upgrade()
            cluster.write(2)
            for client in (members, other):
                fences += use_client(client, cluster)
            cluster.check_copies()
        assert fences == sorted(set(fences))


def test_clients_and_members_of_both_versions_share_the_cache(release, today, tmp_path):
    with TypedCluster(tmp_path, 1, "theatre") as cluster:
        (member,) = cluster.members
        runs = map(str, itertools.count())
        for server in (release, today):
            cluster.start(server)
            if server is today:
                cluster.wait_for_upgrade()
            for client in (release, today):
                client.run(cluster.environment(client, member), "cache_client", next(runs))


def test_todays_client_renews_many_locks_at_each_step_of_an_upgrade(release, today, tmp_path):
    with TypedCluster(tmp_path, 2) as cluster:
        first, second = cluster.members
        environment = cluster.environment(today, first) | {"RAFTHTTP_MEMBERS": first}
        cluster.start(release)
        cluster.write(2)
        today.run(environment, "lock_renewals")
        cluster.start(today, first)
        today.run(environment, "lock_renewals")
        cluster.start(today, second)
        cluster.wait_for_upgrade()
        today.run(environment, "lock_renewals")
        cluster.check_copies()


def test_busy_clients_and_members_of_both_versions_work_together(release, today, tmp_path):
    with TypedCluster(tmp_path, 1) as cluster:
        (member,) = cluster.members
        for server, client in ((release, today), (today, release)):
            cluster.start(server)
            client.run(cluster.environment(client, member), "waiting_client", client.name)


def test_the_commands_of_each_version_work_with_members_of_the_other(release, today, tmp_path):
    with KeyValueCluster(tmp_path, 1) as cluster:
        (member,) = cluster.members
        for server, client in ((release, today), (today, release)):
            cluster.start(server)
            if server is today:
                cluster.wait_for_upgrade()
            backup = tmp_path / f"{client.name}.tar.gz"
            cluster.command_line(client, member, "kv", "put", "writer", client.name)
            assert cluster.command_line(client, member, "kv", "get", "writer") == client.name
            status = cluster.command_line(client, member, "status", "--timeout=60")
            assert "n1 is healthy" in status
            assert (VERSION in status.split()) == (server is today)
            cluster.command_line(client, member, "backup", backup)
            assert "correct" in cluster.command_line(server, member, "inspect", backup)


def test_a_client_stays_with_earlier_members_and_follows_their_new_cluster(
    release, tmp_path, monkeypatch, caplog
):
    for name in ("own", "other"):
        (tmp_path / name).mkdir()
    with (
        TypedCluster(tmp_path / "own", 1, "theatre") as own,
        TypedCluster(tmp_path / "other", 1, "theatre") as other,
    ):
        secret_file = tmp_path / "own" / "secret"
        (tmp_path / "other" / "secret").write_text(secret_file.read_text())
        monkeypatch.setenv("RAFTHTTP_SECRET_FILE", str(secret_file))
        own.start(release)
        with Client(f"rafthttp://{other.members[0]},{own.members[0]}", timeout=60) as client:
            assert client.cache.incr("visits") == 1
            other.start(release)
            own.start(release)
            assert client.cache.incr("visits") == 2
            assert "changes to the cluster" not in caplog.text
            own.kill(own.members[0])
            assert client.cache.get("visits") is None
            assert "changes to the cluster" in caplog.text
