"""A cluster records its migrations, and refuses a program that would skip or repeat one."""

import re
from itertools import permutations
from types import FunctionType

import pytest

from harness.state.typed_members import Members
from rafthttp import ReplicaFailedError, StateMachine, migration
from rafthttp.state.marks.versions import VersionFit
from rafthttp.state.replica.stored_log import list_warnings


def tax(self):
    self.ran.append("tax")


def index(self):
    self.ran.append("index")


def fee(self):
    self.ran.append("fee")


def digits(self):
    import re  # Python 3.15 has a further field for this statement

    self.ran.append(re.sub("-", "", "di-gits"))


def renamed(function, name):
    return FunctionType(function.__code__, globals(), name)


def release(migrations, migrated=0):
    namespace = {"__annotations__": {"ran": list[str]}, "version": max(migrations, default=1)}
    for version, function in migrations.items():
        name = function.__name__
        namespace[name] = migration(version=version)(renamed(function, name))
    return type("Shop", (StateMachine,), namespace, migrated=migrated)


def cluster_after(first, *later):
    members = Members(release(first))
    for migrations in later:
        members.deploy(release(migrations))
        members.activate()
    return members


def refusal(members, migrations):
    with pytest.raises(ReplicaFailedError) as raised:
        members.deploy(release(migrations))
    return str(raised.value)


@pytest.mark.parametrize("history", [[{}, {3: tax}], [{3: tax}]], ids=["migrated", "new"])
def test_a_migration_that_is_merged_behind_the_active_version_is_refused(history):
    assert (
        "index() would never run, as version 3 of Shop has become active without it: give it"
        " version=4, and the class `version = 4`"
    ) in refusal(cluster_after(*history), {2: index, 3: tax})


@pytest.mark.parametrize(
    "moved", [tax, renamed(tax, "vat"), renamed(fee, "tax")], ids=["same", "renamed", "edited"]
)
def test_a_migration_that_a_merge_has_renumbered_is_refused(moved):
    text = refusal(cluster_after({}, {2: tax}), {2: index, 3: moved})
    assert f"{moved.__name__}() would run again, as these data have had it as version 2" in text


@pytest.mark.slow
@pytest.mark.parametrize("merged", list(permutations([tax, index, fee])))
def test_after_any_merge_the_advised_numbers_run_each_migration_once(merged):
    members = cluster_after({}, {3: tax})
    migrations = dict(enumerate(merged, 2))
    advice = dict(re.findall(r"(\w+)\(\) .*?version=(\d)", refusal(members, migrations)))
    numbered = {
        int(advice.get(function.__name__, version)): function
        for version, function in migrations.items()
    }
    members.deploy(release(numbered))
    members.activate()
    assert sorted(members.first.state.ran) == ["fee", "index", "tax"]
    assert members.replayed().state.ran == members.first.state.ran


def test_two_migrations_of_one_version_are_told_how_to_number_themselves():
    def start():
        class Merged(StateMachine):
            version = 2

            @migration(version=2)
            def fee(self): ...

            @migration(version=2)
            def tax(self): ...

        Members(Merged)

    with pytest.raises(TypeError, match=r"as has fee\(\)\. Keep the number .* the next version"):
        start()


def test_a_migration_may_be_renamed_and_give_its_name_to_the_next():
    members = cluster_after({}, {2: tax}, {2: renamed(tax, "old_tax"), 3: renamed(fee, "tax")})
    assert members.first.state.ran == ["tax", "fee"]
    assert list_warnings(members.first.fsm.rules) == []


def test_a_deleted_migration_may_come_again():
    members = cluster_after({}, {2: tax})
    members.deploy(release({3: tax}, migrated=2))
    members.activate()
    assert members.first.state.ran == ["tax", "tax"]


def test_versions_from_before_the_record_stay_unchecked(monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(VersionFit, "next_record", lambda _: None)  # as release 0.9 writes it
        members = cluster_after({}, {3: tax})
    merged = {2: index, 3: tax, 5: fee}
    members.deploy(release(merged))
    members.activate()
    assert members.first.state.ran == ["tax", "fee"]
    assert "late() would never run" in refusal(members, merged | {4: renamed(index, "late")})


def test_an_edit_after_the_run_gets_a_warning_and_needs_no_activation():
    members = cluster_after({}, {2: tax})
    members.deploy(release({2: renamed(fee, "tax")}))
    (warning,) = list_warnings(members.first.fsm.rules)
    assert "Shop.tax() was edited after it ran" in warning
    assert not members.first.fsm.rules.differ


@pytest.fixture
def migrated_by_0_10(monkeypatch):
    """A cluster that has run `digits` with raft-http 0.10 on Python 3.15."""
    with monkeypatch.context() as patch:
        patch.setattr(
            "rafthttp.state.encoding.migrations.checksum_of", lambda _: "7a85368b09d7f727"
        )
        return cluster_after({}, {2: digits})


@pytest.mark.parametrize("name", ["digits", "keep_digits"])
def test_the_checksum_that_0_10_has_stored_on_python_3_15_stays_known(migrated_by_0_10, name):
    migrated_by_0_10.deploy(release({2: renamed(digits, name), 3: fee}))
    migrated_by_0_10.activate()
    assert migrated_by_0_10.first.state.ran == ["digits", "fee"]
    assert list_warnings(migrated_by_0_10.first.fsm.rules) == []


def test_with_that_checksum_a_repeated_or_edited_migration_is_still_noticed(migrated_by_0_10):
    moved = {2: fee, 3: renamed(digits, "keep_digits")}
    assert "keep_digits() would run again" in refusal(migrated_by_0_10, moved)
    migrated_by_0_10.deploy(release({2: renamed(fee, "digits")}))
    (warning,) = list_warnings(migrated_by_0_10.first.fsm.rules)
    assert "was edited after it ran" in warning


def test_a_new_cluster_has_run_no_migration_and_warns_of_no_edit():
    members = cluster_after({2: tax})
    members.deploy(release({2: renamed(fee, "tax")}))
    assert list_warnings(members.first.fsm.rules) == []


def test_another_branch_under_the_same_version_is_refused():
    members = cluster_after({}, {2: tax})
    assert "fee() would never run, as these data have had tax()" in refusal(members, {2: fee})
    members.deploy(release({2: tax, 3: fee}))
    members.activate()
    assert members.first.state.ran == ["tax", "fee"]
