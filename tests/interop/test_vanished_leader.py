"""A mixed cluster replaces a leader whose host falls silent, and loses no command."""

from contextlib import closing

import pytest

from harness.chaos.network import Namespaces, links_between, missing_namespaces
from harness.go_members.ledger import command


@pytest.mark.parametrize("shape", ["gpp", "ppp", "pgg", "pgp", "ggp"])
def test_the_others_elect_a_leader_and_the_vanished_one_returns(make_cluster, shape):
    if reason := missing_namespaces():
        pytest.skip(reason)
    with closing(Namespaces(3)) as network:
        cluster = make_cluster(
            shape, python={"trust": f"{network.host(0).rpartition('.')[0]}.0/24"}
        )
        for number, member in enumerate(cluster.members):
            member.address = network.listen(number)
            member.program = [*network.wrapper(number), *member.usual_program()]
        leader, *others = cluster.members
        assert cluster.start_all() is leader
        leader.apply(command("before"))
        cluster.wait_converged()

        network.cut(links_between([0], [1, 2]))
        cluster.wait_leader(others).apply(command("after"))
        network.heal()

        assert cluster.wait_converged()["applied"] == 2
        cluster.assert_logs_equal()
