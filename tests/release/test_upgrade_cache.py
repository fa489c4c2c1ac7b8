"""The cache takes effect once every member has it, and not before."""

import shutil
from contextlib import suppress

import pytest

from harness.release_clusters import TypedCluster
from harness.releases import LAST_WITHOUT_CACHE, build
from harness.waiting import wait_until
from rafthttp import Client, Outcome, VersionError

pytestmark = [pytest.mark.slow, pytest.mark.process]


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
            refused = cluster.launch(release, old)
            wait_until(lambda: refused.process.poll() is not None, "the earlier release stops")
            assert "version 7 of ClusterState is active" in refused.output()
            assert client.cache.incr("visits") == 2
            cluster.start(today, old)
            cluster.check_none_is_reported()
