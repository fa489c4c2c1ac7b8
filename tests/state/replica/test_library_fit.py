"""Copies share how the library's own state machine fits, and nothing that they do changes it."""

from msgspec.msgpack import encode

from harness.servers.streaming_clients import Tally
from harness.state.typed_members import Member, Members
from harness.state.value_releases import activation_under
from rafthttp.state.builtin.versions import PREFIX
from rafthttp.state.marks.fit import Fit
from rafthttp.state.replica.library_fit import describe_machine, fit_machine


def test_a_restored_copy_compares_only_the_application_again():
    first = Members(Tally).first
    rules = first.fsm.rules.of
    restored_rules = first.restarted().fsm.rules.of
    assert restored_rules[PREFIX].fit is rules[PREFIX].fit
    assert restored_rules[""].fit is not rules[""].fit


def test_shared_results_equal_new_ones_after_copies_have_used_them():
    member = Members(Tally).first.restarted()
    cluster = member.fsm.cluster
    for one in (member, Member(Tally)):
        activation_under(cluster.version - 1, one)  # it changes the descriptions that it gets
    definition = cluster._definition
    described = definition.describe(cluster.version, definition.table)
    assert encode(describe_machine(cluster)) == encode(described)
    new_fit = Fit(definition, cluster.version, described)
    assert encode(fit_machine(cluster, described).describe()) == encode(new_fit.describe())


def test_another_active_description_is_compared_anew():
    member = Members(Tally).first
    later = member.fsm.rules.of[PREFIX].description()
    later.version += 1
    (fault,) = fit_machine(member.fsm.cluster, later).faults
    assert f"version {later.version} of ClusterState is active" in fault
