"""The ledger of the simulated releases excuses a changed effect only within the stated limits."""

from collections import Counter

import pytest

from harness.invariants import InvariantError
from harness.server_simulator.releases import LIMITS
from harness.server_simulator.releases.ledger import BEFORE_CRASH, FIRST_TIME, UNSAMPLED, Ledger
from harness.server_simulator.releases.shop import Call
from rafthttp.state.machine import Entry

ORDER, FEE, LATER = Call(1, 5), Call(2, 0), Call(3, 1)


class History:
    """The server `a` has applied an order and a fee, and has answered with them."""

    def __init__(self) -> None:
        self.now = 10.0
        self.seen = Counter()
        self.ledger = Ledger(lambda: self.now, self.seen)
        self.effects = {}
        self.write(ORDER, 50)
        self.write(FEE, 1)

    def apply(self, server, call, effect, version=1):
        entry = Entry(call.number, int(self.now * 1e9), version)
        self.ledger.on_applied(server, call, entry, effect)

    def write(self, call, effect):
        self.apply("a", call, effect)
        self.ledger.on_acknowledged(call, effect)
        self.effects[call.number] = effect
        self.answer("a")

    def answer(self, server, call=None, effect=None):
        effects = self.effects | ({call.number: effect} if call else {})
        present = {number: one for number, one in effects.items() if one is not None}
        self.ledger.check_answer(server, present, len(self.ledger.acknowledged))

    def end_after(self, seconds, *, is_clean=False):
        self.now += seconds
        self.ledger.on_ended("a", self.ledger.stop_begins("a") if is_clean else set())

    def limit_of(self, server, call, effect):
        """Apply a command differently, and return the limit under which a copy may answer so."""
        self.apply(server, call, effect)
        limits = [limit for limit in LIMITS if self.seen[limit]]
        if limits:
            self.answer(server, call, effect)
        else:
            with pytest.raises(InvariantError, match=r"^effects: "):
                self.answer(server, call, effect)
        return next(iter(limits), None)


@pytest.mark.parametrize(
    ("seconds", "is_clean", "call", "effect", "limit"),
    [
        (0.1, False, ORDER, None, BEFORE_CRASH),
        (0.5, False, ORDER, None, None),
        (0.5, False, ORDER, 51, UNSAMPLED),
        (0.5, False, FEE, 2, UNSAMPLED),
        (0.0, True, ORDER, None, None),
        (0.0, True, FEE, 2, None),
    ],
)
def test_a_replay_is_excused_only_after_a_crash(seconds, is_clean, call, effect, limit) -> None:
    history = History()
    history.end_after(seconds, is_clean=is_clean)
    assert history.limit_of("a", call, effect) == limit


@pytest.mark.parametrize(("call", "limit"), [(ORDER, None), (FEE, UNSAMPLED)])
def test_a_later_command_has_sampled_a_price_but_no_fee(call, limit) -> None:
    history = History()
    history.now += 1.1
    history.write(LATER, 10)
    history.end_after(0.5)
    assert history.limit_of("a", call, 99) == limit


def test_an_emptied_member_is_excused_only_for_commands_after_its_join() -> None:
    history = History()
    history.now += 0.01
    history.ledger.on_emptied("b")
    assert history.limit_of("b", ORDER, None) is None
    history.write(LATER, 10)
    assert history.limit_of("b", LATER, None) == FIRST_TIME


def test_a_limit_excuses_one_effect_of_one_command_until_the_cluster_is_healed() -> None:
    history = History()
    assert history.limit_of("b", ORDER, 51) == FIRST_TIME
    for call, effect in ((ORDER, 52), (ORDER, None), (FEE, 2)):
        with pytest.raises(InvariantError, match=r"^effects: "):
            history.answer("b", call, effect)
    history.ledger.settle(history.effects)
    with pytest.raises(InvariantError, match=r"^effects: "):
        history.answer("b", ORDER, 51)


def test_a_command_that_was_refused_or_is_behind_a_restored_backup_must_be_missing() -> None:
    history = History()
    history.ledger.restore(ORDER.number)
    with pytest.raises(InvariantError, match="refused or undone"):
        history.answer("a")
    history.answer("a", FEE, None)
    history.ledger.on_refused(ORDER)
    with pytest.raises(InvariantError, match="refused or undone"):
        history.answer("a", FEE, None)


def test_no_limit_excuses_another_version_of_an_entry() -> None:
    history = History()
    history.apply("b", ORDER, 60, version=2)
    assert str(history.ledger.failure).startswith("entries: ")
