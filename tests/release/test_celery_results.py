"""Today's result back end for Celery works with members that have no compare-and-swap yet."""

import pytest

from harness.processes import preloads
from harness.releases.clusters import TypedCluster
from harness.releases.library import FIRST_WITH_QUEUES, STATE_VERSIONS, build
from rafthttp.features.cache.records import EXCHANGE_SINCE

pytestmark = [pytest.mark.wide, pytest.mark.process]


def test_a_success_stays_before_during_and_after_an_upgrade(today, tmp_path):
    release = build(FIRST_WITH_QUEUES)
    assert STATE_VERSIONS[release.name] < EXCHANGE_SINCE
    with TypedCluster(tmp_path, 3, "post_office") as cluster:

        def store_states(run, members):
            environment = cluster.environment(today, members[0])
            environment["RAFTHTTP_MEMBERS"] = ",".join(members)
            today.run(environment, "celery_states", run, preloaded=preloads.CELERY)

        first, *others = cluster.members
        cluster.start(release)
        cluster.write(1)
        store_states("before", cluster.members)
        cluster.start(today, first)
        store_states("new-member", [first])
        store_states("old-members", others)
        cluster.start(today, *others)
        cluster.wait_for_upgrade()
        store_states("after", cluster.members)
