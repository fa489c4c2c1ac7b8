"""Queues and broadcasts take effect once every member has them, and not before."""

from contextlib import suppress

import pytest

from harness.releases.clusters import TypedCluster
from harness.releases.library import LAST_WITH_FORMAT_2, LAST_WITHOUT_QUEUES, build, name_of
from harness.waiting import wait_until
from rafthttp import Client, Outcome, VersionError
from rafthttp.client.features.queues import ClientConsumer
from rafthttp.features.queues import calls

pytestmark = [pytest.mark.wide, pytest.mark.process]


@pytest.mark.parametrize(
    "commit",
    [LAST_WITHOUT_QUEUES, pytest.param(LAST_WITH_FORMAT_2, marks=pytest.mark.soak)],
    ids=name_of,
)
def test_calls_are_refused_until_the_last_member_is_upgraded(today, commit, tmp_path, monkeypatch):
    monkeypatch.setenv("RAFTHTTP_SECRET_FILE", str(tmp_path / "secret"))
    with TypedCluster(tmp_path, module="theatre") as cluster, Client(cluster.members) as client:
        *new, old = cluster.members
        cluster.start(build(commit))
        cluster.write(3)
        cluster.start(today, *new)
        taken = []
        consumer = ClientConsumer(client, taken.append)
        consumer.set_prefetch(["task/mail"], 10)
        for member in (new[0], old):
            with Client([member]) as one:
                for call in (one.enqueue, one.publish):
                    with pytest.raises(VersionError) as raised:
                        call("mail", "refused")
                    assert raised.value.outcome is Outcome.DEFINITE
        cluster.write(3)
        cluster.start(today, old)

        def enqueue():
            with suppress(VersionError):
                return client.enqueue("mail", "accepted")

        number = wait_until(enqueue, "the queues are active")
        assert wait_until(lambda: taken)[0].message == number
        (figures,) = client.internals.ask(calls.read_stats("task/mail"))
        assert (figures.waiting, figures.held) == (0, 1)
        with client.subscribe("mail", str) as news:
            client.publish("mail", "accepted")
            assert next(news) == "accepted"
        consumer.close()
        cluster.check_copies()
        cluster.check_none_is_reported()
