"""A value comes back exact, and a marked one is converted exactly once, or its class is refused."""

import warnings

import pytest

from harness.state.forms.leaves import LEAVES
from harness.state.pairs.programs import loaded
from harness.state.typed_members import Members
from rafthttp.state.views.copies import copy_of


def judge(sample):
    """Raise `AssertionError` unless the library does all that it must with a sample."""
    with warnings.catch_warnings(action="error"):
        with loaded("old_forms", sample.write_program(1)) as old:
            members = Members(old.Shop)
            _check_exact(members, old, LEAVES[sample.leaf].value, count=1)
        with loaded("new_forms", sample.write_program(2)) as new:
            if _is_refused(sample, new):
                return
            members.deploy(new.Shop)
            members.activate()
            _check_exact(members, new, LEAVES[sample.leaf].converted, count=2)


def _is_refused(sample, program):
    try:
        Members(program.Shop)
    except TypeError as error:
        if not sample.may_be_refused or "on the whole type" not in str(error):
            raise
        return True
    return False


def _check_exact(members, program, leaf, count):
    """Store one more value. The state must then have `count` of them, wherever it is read."""

    def make(source):
        return program.make(lambda: eval(source, vars(program)))  # noqa: S307 - of this package

    with pytest.raises(TypeError, match=r"Shop\.put\(\)"):  # no level means `Any`
        members.call(program.Shop.put, make("1j"))
    assert repr(members.call(program.Shop.put, make(leaf))) == repr(make(leaf))
    member = members.first
    copied = copy_of(member.state.values, member.fsm.rules.of[""].table, {})
    states = [member.state.values, member.restarted().state.values, copied]
    if count == 1:
        states.append(members.replayed().state.values)
    assert list(map(repr, states)) == [repr([make(leaf)] * count)] * len(states)
