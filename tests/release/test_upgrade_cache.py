"""The cache takes effect once every member has it, and not before."""

import json
import shutil
from contextlib import suppress

import pytest

from harness.releases.clusters import TOO_OLD, TypedCluster
from harness.releases.library import LAST_WITH_FORMAT_2, LAST_WITHOUT_CACHE, build
from harness.waiting import wait_until
from rafthttp import Client, Outcome, VersionError

pytestmark = [pytest.mark.wide, pytest.mark.process]


def test_calls_are_refused_until_the_last_member_is_upgraded(today, tmp_path, monkeypatch):
    monkeypatch.setenv("RAFTHTTP_SECRET_FILE", str(tmp_path / "secret"))
    release = build(LAST_WITHOUT_CACHE)
    # This application keeps its log behind a snapshot, so the release can start from that log.
    with TypedCluster(tmp_path, module="theatre") as cluster:
        new, undecided, old = cluster.members
        cluster.start(release)
        cluster.write(3)
        cluster.start(today, new, undecided)
        cluster.snapshot(undecided)
        cluster.start(release, undecided)  # the way back is still open
        for member, text in ((new, "the cache is new"), (old, "a member does not know")):
            with Client([member]) as client:
                cache = client.cache
                for call, options in ((cache.incr, {}), (cache.get, {"stale": True})):
                    with pytest.raises(VersionError, match=text) as raised:
                        call("visits", **options)
                    assert raised.value.outcome is Outcome.DEFINITE
        cluster.start(today, undecided, old)
        with Client(cluster.members) as client:

            def count():
                with suppress(VersionError):
                    return client.cache.incr("visits", ttl=3600)

            assert wait_until(count, "the cache is active") == 1
            cluster.write(3)
            cluster.check_copies()
            cluster.servers[old].stop()
            shutil.rmtree(cluster.data_dir(old) / "snapshots")  # the release cannot read format 3
            cluster.check_refusal(release, old, TOO_OLD)
            assert client.cache.incr("visits") == 2
            cluster.start(today, old)
            cluster.check_none_is_reported()


def test_the_keys_of_django_stay_through_an_upgrade_from_0_3_and_a_restore(today, tmp_path):
    release = build(LAST_WITH_FORMAT_2)
    kept = ["5", "6", "7", "late", "template.cache.a", "throttle_a"]
    backup = tmp_path / "backup.tar.gz"

    def keys(library, member, *actions):
        environment = cluster.environment(library, member)
        return list(json.loads(library.run(environment, "django_releases", *actions)).values())

    with TypedCluster(tmp_path, module="theatre") as cluster:
        from_snapshot, from_log, old = cluster.members
        cluster.start(release)
        cluster.write(3)
        assert keys(release, old, "fill") == [kept] * 3
        cluster.snapshot(from_snapshot)
        cluster.kill(from_log)
        cluster.start(today, from_log)
        cluster.start(today, from_snapshot)
        cluster.lead(from_log)
        assert keys(today, from_snapshot) == keys(today, from_log) == [kept] * 3
        assert keys(today, from_log, "fill") == keys(release, old) == [kept] * 3  # the old rules
        cluster.check_none_is_reported()

        cluster.start(today, old)
        cluster.wait_for_upgrade()
        assert keys(today, old, "write") == [sorted([*kept, "new"])] * 3
        by_size = sorted([*kept, "new", "early"])
        assert keys(release, from_log, "fill") == [by_size] * 3
        assert keys(today, from_snapshot, "clear") == [by_size, [], by_size]
        cluster.check_none_is_reported()
        cluster.command_line(today, old, "backup", backup)

    assert "correct" in cluster.command_line(today, old, "inspect", backup)
    cluster.command_line(today, old, "inspect", cluster.data_dir(old))
    (tmp_path / "restored").mkdir()
    with TypedCluster(tmp_path / "restored", 1, module="theatre") as cluster:
        (member,) = cluster.members
        cluster.command_line(today, member, "restore", backup)
        cluster.launch(today, member)
        wait_until(lambda: cluster.probe(member, "readyz")[0] == 200, "it is ready")
        assert keys(today, member) == [by_size, [], by_size]
        assert keys(today, member, "fill")[0] == by_size
