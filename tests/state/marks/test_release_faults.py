"""What an activation would have to guess is refused, with the edit that settles it."""

from dataclasses import make_dataclass
from decimal import Decimal
from enum import IntEnum
from typing import Annotated, Literal

import pydantic
import pytest

from harness.state.backups import save_backup
from harness.state.converted_shops import ORDER_MAKERS, Price, shop_of, to_cents, to_euros
from harness.state.typed_members import Members
from rafthttp import PausedError, Removed, Renamed, ReplicaFailedError, Was, migration
from rafthttp.state.builtin.versions import AGES_SINCE
from rafthttp.state.replica.stored_log import LogLandmark, check_marks
from rafthttp.testing import open_backup

pytestmark = pytest.mark.slow

OldStatus = Literal["open", "closed"]
Status = Literal["open", "solved"]
OldLevel = IntEnum("OldLevel", {"LOW": 1, "HIGH": 2})
Level = IntEnum("Level", {"LOW": 1, "HIGH": 2, "TOP": 3})
SameLevel = IntEnum("Level", {"LOW": 1, "HIGH": 2})
WithBack = Annotated[Decimal, Was(int, convert=to_euros, back=to_cents)]
Seconds = Annotated[int, Was(int, convert=lambda minutes: minutes * 60, version=2)]
Card = make_dataclass("Card", [("number", int)])
Cents = make_dataclass("Cents", [("amount", int)])
Mills = make_dataclass("Mills", [("amount", int)])
InMills = Annotated[Mills, Was(Cents, convert=lambda cents: Mills(cents.amount * 10))]
Swapped = Annotated[SameLevel, Was(OldLevel, convert=lambda old: SameLevel(3 - old))]


def order(*fields):
    return make_dataclass("Order", fields)


def changed(kind, **attributes):
    return type("Shop", (shop_of(kind, 2),), attributes)


def with_migration(kind, number=2):
    class Shop(shop_of(kind, number)):
        @migration(version=number)
        def fill(self): ...

    return Shop


def deployed(earlier, second, library_version=0):
    members = Members(shop_of(earlier), library_version=library_version)
    members.deploy(second)
    return members


def list_faults(earlier, second):
    return deployed(earlier, second).first.fsm.rules.find_release_faults()


def without_version(kind, earlier, convert):
    return earlier, changed(Annotated[kind, Was(earlier, convert=convert)])


def enum_values(kind):
    return pydantic.create_model("Order", __config__={"use_enum_values": True}, level=(kind, ...))


REFUSED = {
    "constant converter": (
        *without_version(Status, OldStatus, lambda _: "solved"),
        "version=2. The converter then also gets such values, as 'open', which it turns into 'sol",
    ),
    "partial table": (
        *without_version(Status, OldStatus, {"closed": "solved"}.__getitem__),
        "as 'open', on which it fails",
    ),
    "union to its part": (
        *without_version(int, int | str, lambda text: int(Decimal(text) * 100)),
        "as 450, which it turns into 45000",
    ),
    "text to literal": (*without_version(Status, str, str.lower), "as 'open', which it keeps"),
    "a class in both": (*without_version(Card | str, Card | int, str), "as any Card"),
    "enum with more members": (
        *without_version(Level, OldLevel, lambda old: Level(old + 1)),
        "version=2. The converter then gets every earlier value, such as <OldLevel.LOW: 1>, which",
    ),
    "enum with the same members": (OldLevel, changed(Swapped), "looks converted already"),
    "that enum without any version": (OldLevel, shop_of(Swapped), "and the class the version 2"),
    "class with the same attributes": (Cents, changed(InMills), "looks converted already"),
    "that class in a list": (list[Cents], changed(list[InMills]), "looks converted already"),
    "that class after an earlier mark": (
        Annotated[Cents, Was(int, convert=Cents)],
        changed(InMills),
        "looks converted already",
    ),
    "that class without any version": (Cents, shop_of(InMills), "and the class the version 2"),
    "beside a migration": (
        int,
        with_migration(Price),
        "version=2. The converter then runs first, and gets every earlier value, such as 450,",
    ),
    "beside a later migration": (int, with_migration(Price, 3), "the release that has added it"),
    "move that nothing makes": (
        order(("name", str, "")),
        changed(order(("name", Annotated[str, Removed(into="title")], ""), ("title", str, ""))),
        "Order.name has Removed(into=...), but its values would be lost",
    ),
    "bare Removed": (
        order(("fax", str, "")),
        changed(order(("fax", Annotated[str, Removed], ""))),
        "Order.fax has a bare Removed: write Removed(dropped=True), or Removed(into=",
    ),
    "back": (
        int,
        changed(WithBack),
        "Shop.value has back=, but every conversion needs a pause: del",
    ),
    "back with a default": (
        order(("fee", int, 50)),
        changed(order(("fee", WithBack, Decimal("0.5")))),
        "give this part a mark with default=50 in place of back=",
    ),
    "oldest": (int, changed(Price, oldest=1), "`oldest = 1` is too low: delete `oldest`"),
    "oldest with a migration": (
        int,
        type("Shop", (with_migration(int),), {"oldest": 1}),
        "version 2 converts values",
    ),
    "oldest with a default": (
        order(("unit", str, "EUR")),
        changed(order(("unit", Annotated[str, Was(str, default="EUR")], "USD")), oldest=1),
        "is too low",
    ),
    "type without a version": (int, shop_of(Annotated[str, Was(int)]), "needs `version = 2`"),
}


@pytest.mark.parametrize(("earlier", "second", "text"), REFUSED.values(), ids=REFUSED)
def test_the_start_the_trial_and_a_backup_refuse_it(earlier, second, text, tmp_path):
    members = Members(shop_of(earlier))
    backup = save_backup(tmp_path / "monday.tar.gz", members.first.snapshot().read())
    members.deploy(second)

    with pytest.raises(ReplicaFailedError, match="the data are unchanged") as at_start:
        check_marks(members.first.fsm, (), 0, is_durable=True)
    with pytest.raises(ReplicaFailedError) as from_backup:
        open_backup(second, backup)

    (fault,) = members.try_activation().faults
    assert text in fault
    assert fault in str(at_start.value)
    assert fault == str(from_backup.value)


@pytest.mark.parametrize(
    ("earlier", "second"),
    [
        (int, changed(Price)),
        without_version(Decimal | None, int | None, to_euros),
        without_version(dict[str, Decimal], dict[str, int], dict),
        without_version(list[str], str, str.split),
        without_version(Level, int, Level),
        without_version(Level, OldLevel, Level),
        (InMills, changed(InMills)),
        (Swapped, changed(Swapped)),
        (Decimal, shop_of(Price)),
        (int, changed(int, oldest=1)),
        (
            order(("fax", str, "")),
            changed(order(("fax", Annotated[str, Removed(dropped=True)], "")), oldest=1),
        ),
    ],
    ids=[
        *("type", "None", "values", "items", "enum", "same meaning"),
        *("class that began with its mark", "enum that began with its mark", "shared alias"),
        *("rule", "removal"),
    ],
)
def test_a_release_that_leaves_no_doubt_needs_no_further_keyword(earlier, second):
    assert list_faults(earlier, second) == []


def test_a_model_that_holds_the_values_of_its_enums_can_have_one_of_both():
    later = IntEnum("Level", {"LOW": 2, "HIGH": 3})
    marked = Annotated[later, Was(OldLevel, convert=lambda old: later(old + 1))]

    (fault,) = list_faults(enum_values(OldLevel), changed(enum_values(marked)))

    assert "as 2, which it turns into 3" in fault


def test_a_converter_gets_no_object_whose_unit_changes_in_the_same_release():
    timer = order(("time", Seconds))
    marked = Annotated[tuple[timer, ...], Was(list[timer], convert=tuple)]

    (fault,) = list_faults(list[order(("time", int))], changed(marked))

    assert "Shop.value gets objects whose Order.time is converted, too" in fault


def test_a_move_does_not_skip_an_earlier_change_of_the_unit():
    moved = Annotated[Seconds, Removed(into="text", convert=lambda time: str(time or ""))]
    third = shop_of(order(("time", moved, 0), ("text", str, "")), 3)

    assert "first open the data with version 2" in list_faults(order(("time", int, 0)), third)[0]


@pytest.mark.parametrize("keeps_mark", [False, True])
def test_a_name_is_used_again_only_beside_the_mark_of_its_rename(keeps_mark):
    net = Annotated[int, Renamed("price")]
    members = deployed(order(("price", int, 0)), shop_of(order(("net", net, 0))))
    members.activate()

    members.deploy(shop_of(order(("net", net if keeps_mark else int, 0), ("price", int, 0))))

    faults = members.first.fsm.rules.find_release_faults()
    assert ['keep Renamed("price") on Order.net' in fault for fault in faults] == [True] * (
        not keeps_mark
    )


def test_a_program_that_converts_runs_nothing_whatever_its_oldest_says():
    second = changed(Price, oldest=1)
    members = deployed(int, second)

    assert members.first.fsm.rules.refusal_of("store") is not None
    with pytest.raises(PausedError):
        members.call(second.store, Decimal(1))


def pending_under_0_12():
    """Return members whose pending release has `back` and a bare `Removed`."""
    make = ORDER_MAKERS["model"]
    first = make(int, fax=str)
    members = Members(shop_of(first), library_version=AGES_SINCE - 1)
    members.call(type(members.first.state).store, first(price=450, fax="5"))
    members.deploy(shop_of(make(WithBack, fax=Annotated[str, Removed]), 2))
    return members


@pytest.mark.wide
def test_a_release_that_0_12_has_activated_may_keep_back_and_a_bare_removed():
    members = pending_under_0_12()
    assert len(members.first.fsm.rules.find_release_faults()) == 2

    members.activate_as_earlier()
    members.activate()

    for member in (members.first, members.replayed()):
        assert member.fsm.rules.find_release_faults() == []
        assert dict(member.state.value) == {"price": Decimal("4.5"), "fax": ""}


@pytest.mark.wide
def test_a_member_starts_if_the_last_entry_of_its_log_may_have_activated_such_a_release():
    members = pending_under_0_12()
    fsm = members.first.restarted().fsm
    members.activate_as_earlier()
    index = len(members.log)
    activation = LogLandmark(index, members.first.fsm.rules.active)

    rules = check_marks(fsm, [activation], index - 1, is_durable=True, repairable_after=index - 1)

    assert rules.needs_trial
