"""Judge a cell by what the old program has stored, with the user's converters applied to that."""

import warnings
from contextlib import contextmanager
from typing import NamedTuple

from harness.state.pairs.programs import loaded, write_program
from harness.state.pairs.values import carry, with_types
from harness.state.typed_members import Members
from rafthttp.raft.errors import ReplicaFailedError
from rafthttp.state.builtin.versions import AGES_SINCE


class Verdict(NamedTuple):
    """What happened in a cell. If both texts are empty, all is right.

    Attributes:
        difference: from what the state must have.
        refusal: of the start or of the trial.
    """

    difference: str = ""
    refusal: str = ""


def judge_release(cell):
    """Let the new program take over the state of the old one, and activate it."""
    with _loaded_programs(cell) as (old, new):
        members = _fill(cell, old, Members(old.Shop))
        before = members.first.state
        try:
            members.deploy(new.Shop)
        except ReplicaFailedError as error:
            return Verdict(refusal=str(error))
        rules = members.first.fsm.rules
        faults = rules.find_release_faults()
        if not faults and rules.needs_trial:
            faults = members.try_activation().faults
        if faults:
            return Verdict(refusal=faults[0])
        members.activate()
        expected = [_convert(cell, item, old, new) for item in before.items]
        after = members.first.restarted().state
        return _compare([_view(new, item) for item in after.items], expected)


def judge_replay(cell):
    """Let the new program replay the commands that the old one has run under raft-http 0.12."""
    with _loaded_programs(cell) as (old, new):
        members = _fill(cell, old, Members(old.Shop, library_version=AGES_SINCE - 1))
        states = [members.replayed(new.Shop).restarted(old.Shop).state, members.first.state]
        found, expected = (([_view(old, item) for item in one.items], one.notes) for one in states)
        return _compare(found, expected)


@contextmanager
def _loaded_programs(cell):
    with (
        loaded("old_shop", write_program(cell, is_new=False)) as old,
        loaded("new_shop", write_program(cell, is_new=True)) as new,
        warnings.catch_warnings(action="error"),
    ):
        yield old, new


def _fill(cell, old, members):
    members.call(old.Shop.add, old.given(old.Kept if cell.role == "only returned" else old.Order))
    members.call(old.Shop.act)
    return members


def _convert(cell, item, old, new):
    """Return what the new program must have for an item of the old one."""
    values = new.converted(**carry({name: old.get(item, name) for name in old.NAMES}, new))
    if cell.kind == "model with enum values" and cell.role != "only returned":
        values = dict(new.Order(tag="order", **values))
    return {name: with_types(values[name]) for name in new.NAMES}


def _view(program, item):
    return {name: with_types(program.get(item, name)) for name in program.NAMES}


def _compare(found, expected):
    return Verdict("" if found == expected else f"the state has {found}, and not {expected}")
