"""No converter runs twice or is left out, although the types do not show what has run."""

from decimal import Decimal
from typing import Annotated

import pytest

from harness.state.converted_shops import shop_of, to_euros
from harness.state.typed_members import Members
from rafthttp import Renamed, ReplicaFailedError, StateMachine, Was, migration
from rafthttp.state.builtin.versions import AGES_SINCE

pytestmark = pytest.mark.slow


def to_seconds(minutes):
    return minutes * 60


def to_milliseconds(seconds):
    return seconds * 1000


def to_cents(price):
    return int(Decimal(price) * 100)


def unit(convert, version):
    return Annotated[int, Was(int, convert=convert, version=version)]


def take(first, *later, library_version=0):
    members = Members(first, library_version=library_version)
    members.call(first.store, 2)
    for machine in later:
        members.deploy(machine)
        members.activate()
    return members


def in_seconds():
    return take(shop_of(int), shop_of(unit(to_seconds, 2), 2))


def test_a_mark_whose_version_is_raised_again_is_refused():
    with pytest.raises(ReplicaFailedError, match=r"run to_seconds\(\) on .*: give it version=2"):
        in_seconds().deploy(shop_of(unit(to_seconds, 3), 3))


def test_that_also_holds_in_a_cluster_that_began_with_the_mark():
    with pytest.raises(ReplicaFailedError, match="converted already"):
        take(shop_of(unit(to_seconds, 2), 2), shop_of(unit(to_seconds, 3), 3))


def test_that_also_holds_after_a_release_without_the_mark():
    members = take(shop_of(int), shop_of(unit(to_seconds, 2), 2), shop_of(int, 3, migrated=2))

    with pytest.raises(ReplicaFailedError, match="converted already"):
        members.deploy(shop_of(unit(to_seconds, 4), 4, migrated=2))


def test_that_also_holds_under_a_new_name():
    class Shop(StateMachine):
        version = 3
        time: Annotated[unit(to_seconds, 3) | None, Renamed("value")] = None

    with pytest.raises(ReplicaFailedError, match="converted already"):
        in_seconds().deploy(Shop)


@pytest.mark.parametrize("is_upgraded", [False, True])
@pytest.mark.parametrize(
    ("earlier", "kind", "convert"), [(int, Decimal, to_euros), (int | str, int, to_cents)]
)
def test_a_mark_that_0_12_has_run_takes_only_its_own_version(earlier, kind, convert, is_upgraded):
    def shop(number, version):
        return shop_of(Annotated[kind, Was(earlier, convert=convert, version=version)], number)

    members = take(shop_of(earlier), library_version=AGES_SINCE - 1)
    members.deploy(shop(2, 0))
    members.activate_as_earlier()
    converted = members.first.state.value
    if is_upgraded:
        members.activate()

    with pytest.raises(ReplicaFailedError, match="converted already: give it version=2"):
        members.deploy(shop(3, 3))
    members.deploy(shop(3, 2))
    members.activate()
    assert members.first.state.value == converted


def test_another_converter_may_follow():
    members = in_seconds()

    members.deploy(shop_of(unit(to_milliseconds, 3), 3, migrated=2))
    members.activate()

    assert members.first.state.value == 120_000


def in_sixtieths(whole):
    return whole * 60


def test_a_converter_with_the_same_code_may_have_other_names():
    members = in_seconds()

    members.deploy(shop_of(unit(in_sixtieths, 2), 2))
    members.activate()

    assert members.first.state.value == 120


def test_other_code_under_the_version_that_has_converted_is_refused():
    with pytest.raises(ReplicaFailedError, match=r"put to_seconds\(\) back as it was.*version 3"):
        in_seconds().deploy(shop_of(unit(to_milliseconds, 2), 2))


def test_a_converter_that_has_run_may_get_another_name():
    members = in_seconds()

    members.deploy(shop_of(unit(lambda minutes: minutes * 60, 2), 2))
    members.activate()

    assert members.first.state.value == 120


@pytest.mark.parametrize(
    "kind", [int, unit(to_milliseconds, 3)], ids=["without a mark", "with the next mark"]
)
def test_a_deleted_converter_of_a_unit_keeps_earlier_data_from_opening(kind):
    with pytest.raises(ReplicaFailedError, match=r"to_seconds\(\) .* is missing.*migrated=2"):
        in_seconds().deploy(shop_of(kind, 3))
    with pytest.raises(ReplicaFailedError, match="first open them with version 2"):
        take(shop_of(int), shop_of(kind, 3, migrated=2))


def test_a_deleted_migration_and_a_later_converter_need_one_edit():
    class Migrated(shop_of(int, 2)):
        @migration(version=2)
        def fill(self): ...

    class Converted(shop_of(unit(to_seconds, 3), 3)):
        fill = Migrated.fill

    members = take(shop_of(int), Migrated, Converted)
    with pytest.raises(ReplicaFailedError, match="migrated=3") as raised:
        members.deploy(shop_of(int, 3))
    assert str(raised.value).count("migrated=") == 1


def test_the_record_of_a_units_converter_outlasts_further_releases():
    members = in_seconds()
    members.deploy(shop_of(unit(to_seconds, 2), 3))
    members.activate()

    with pytest.raises(ReplicaFailedError, match=r"to_seconds\(\) .* is missing.*migrated=2"):
        members.deploy(shop_of(int, 3))


def test_a_replay_without_that_converter_stops_at_its_activation():
    members = Members(shop_of(int))
    members.deploy(shop_of(unit(to_seconds, 2), 2))
    members.activate()

    with pytest.raises(ReplicaFailedError, match="is missing"):
        members.replayed(shop_of(int, 2))


def test_a_cluster_that_began_with_the_mark_takes_the_same_deletion():
    members = take(shop_of(unit(to_seconds, 2), 2), shop_of(int, 2, migrated=2))

    assert members.first.state.value == 2


def test_a_converter_to_another_type_is_just_deleted():
    price = Annotated[Decimal, Was(int, convert=to_euros, version=2)]

    members = take(shop_of(int), shop_of(price, 2), shop_of(Decimal, 2))

    assert members.first.state.value == Decimal("0.02")


@pytest.mark.parametrize(
    "kind", [unit(to_seconds, 2), Annotated[Decimal, Was(int, convert=to_euros, version=2)]]
)
def test_a_mark_whose_version_has_become_active_without_it_is_refused(kind):
    members = take(shop_of(int), shop_of(int, 2))
    members.deploy(shop_of(kind, 3))

    (fault,) = members.first.fsm.rules.find_release_faults()

    assert "would never run, as version 2 has become active without it" in fault
