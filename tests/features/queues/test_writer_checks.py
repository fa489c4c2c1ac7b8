"""A member admits a task or a broadcast only if it can tell the version of its values."""

import pytest

from harness.state.converted_shops import Price, shop_of
from harness.state.senders import Senders
from rafthttp import PausedError, VersionError
from rafthttp.features.cluster_state import ClusterState
from rafthttp.state.machine import NoState
from rafthttp.state.sessions.client_versions import Versions

pytestmark = pytest.mark.slow

every_message = pytest.mark.parametrize(
    "send",
    [
        lambda members, version: members.enqueue("bill", 450, version=version),
        lambda members, version: members.publish(450, version),
    ],
    ids=["task", "broadcast"],
)


@every_message
def test_an_old_client_goes_on_until_a_release_converts(send):
    members = Senders(shop_of(int))
    assert members.release(shop_of(int, 2)) == []
    assert send(members, 1)
    assert send(members, None)

    assert members.release(shop_of(Price, 3)) == []

    assert send(members, 3)
    with pytest.raises(VersionError, match="version 3 has converted values, and this client has"):
        send(members, 2)
    with pytest.raises(VersionError, match=r"names no version.*Client\(version="):
        send(members, None)


@every_message
def test_a_member_with_the_old_code_refuses_a_new_client(send):
    with pytest.raises(PausedError, match="needs version 2, and version 1 is still active"):
        send(Senders(shop_of(int)), 2)


@every_message
def test_during_a_pause_a_client_must_name_its_version(send):
    members = Senders(shop_of(int))
    members.call(ClusterState.begin_pause)

    assert send(members, 1)
    with pytest.raises(PausedError, match="may have the old code or the new"):
        send(members, None)


def test_a_task_without_arguments_needs_no_version():
    members = Senders(shop_of(int))
    assert members.release(shop_of(Price, 2)) == []

    assert members.enqueue("rebuild") == 1


@every_message
def test_the_class_that_a_client_has_imported_can_refuse_its_message_and_admits_none(send):
    imported = Versions(2, 0)
    members = Senders(shop_of(int))
    with pytest.raises(PausedError, match="needs version 2, and version 1 is still active"):
        send(members, imported)

    assert members.release(shop_of(int, 2)) == []
    assert send(members, imported)

    assert members.release(shop_of(Price, 3)) == []
    with pytest.raises(VersionError, match="names no version"):
        send(members, Versions(3, 0))


@every_message
def test_a_cluster_without_a_class_ignores_what_a_client_has_imported(send):
    assert send(Senders(NoState), Versions(2, 0))
