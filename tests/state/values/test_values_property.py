"""A plain call, three replicas, a replayed log and a restored snapshot cannot be told apart."""

import io
from functools import partial

import pytest
from hypothesis import HealthCheck, given, seed, settings
from hypothesis import strategies as st

from harness.state.portraits import assert_same, difference, portrait
from harness.state.typed_members import Member, Members
from harness.state.value_classes import HOOKS, Link, Point, RejectedError, Store, Task, User
from harness.state.value_samples import MAKERS, SHAPES, made_from
from harness.suite.sizes import some_quick
from rafthttp.state.values.checksums import Checksums

NAMES = st.sampled_from(list(MAKERS)) | st.sampled_from(list(SHAPES))
RECIPES = st.lists(st.tuples(NAMES, st.integers(0, 1 << 16)), min_size=1, max_size=5)
CALLS = st.tuples(st.sampled_from(["put", "extend", "reject", "echo"]), RECIPES)
SHARES = st.tuples(st.just("share"), st.integers(0, 1 << 16))
PROGRAMS = st.lists(CALLS | SHARES, min_size=1, max_size=5)


def outcome(function, *arguments):
    try:
        return portrait(function(*arguments))
    except RejectedError as error:
        return portrait(error)


def fields(state):
    return {name: vars(state)[name] for name in Store.__annotations__}


def checksums(member):
    table = member.fsm.rules.of[""].table
    return {name: Checksums(table).of(value) for name, value in fields(member.state).items()}


def check(calls):
    """Compare all ways to a state. A call is a name, and what makes its arguments."""
    plain, members = Store(), Members(Store, Store, Store)
    for name, make in calls:
        expected = outcome(getattr(plain, name), *make())
        arguments = make()
        before = portrait(arguments)
        HOOKS.clear()
        found = outcome(members.call, getattr(Store, name), *arguments)
        assert not HOOKS
        assert not difference(found, expected)
        assert not difference(portrait(arguments), before)

    plain.repeat()
    members.call(Store.repeat)
    expected = portrait(fields(plain))
    captured = members.first.fsm.snapshot()
    restored = members.members[1].restarted()
    for member in (*members.members, members.replayed(), restored):
        assert not difference(portrait(fields(member.state)), expected)
    assert checksums(restored) == checksums(members.first)

    members.members[1:] = [restored]
    members.call(Store.change_all)
    assert_same(fields(restored.state), fields(members.first.state))
    file, late = io.BytesIO(), Member(Store)
    captured.persist(file)
    late.fsm.restore(io.BytesIO(file.getvalue()))
    assert not difference(portrait(fields(late.state)), expected)
    assert not HOOKS


def check_program(program):
    check(
        (name, partial(tuple, [what]) if name == "share" else partial(made_from, what))
        for name, what in program
    )


def run_property(number, examples):
    @seed(number)
    @settings(
        max_examples=examples, deadline=None, database=None, suppress_health_check=list(HealthCheck)
    )
    @given(PROGRAMS)
    def holds(program):
        check_program(program)

    holds()


@pytest.mark.wide
@pytest.mark.parametrize("count", [30, pytest.param(80, marks=pytest.mark.slow)])
def test_all_ways_to_a_state_give_the_same_values_and_call_no_hook(count):
    run_property(0, count)


@pytest.mark.soak
@pytest.mark.parametrize("number", range(1, 40))
def test_all_ways_to_a_state_give_the_same_values_in_a_long_run(number):
    run_property(number, 300)


@pytest.mark.parametrize("name", some_quick(MAKERS, every=10))
def test_each_type_is_kept_as_argument_result_field_column_and_in_an_exception(name):
    def one(number):
        return made_from([(name, number)])

    def column():
        return ([one(number)[0] for number in range(3 if name in SHAPES else 20)],)

    calls = [(method, partial(one, 1)) for method in ("put", "reject", "echo")]
    check([*calls, ("extend", column)])


def shared_through_a_tuple():
    return tuple([number] for number in range(16)), None


def shared_through_a_column_of_tuples():
    return tuple((Link(number),) for number in range(16)), None


def shared_between_two_columns():
    rows = [Task([number]) for number in range(16)]
    vars(rows[0])["tags"] = rows[15].body
    return rows, None


def shared_with_a_key():
    links = [Link(number) for number in range(16)]
    return dict.fromkeys(links), links[7]


def shared_among_mixed_classes():
    rows = [kind(body=[number]) for number in range(16) for kind in (Link, Point, User)]
    return [*rows, rows[4].body, None], None


def rows_that_hold_their_list():
    rows = []
    rows += (Link(rows) for _ in range(16))
    return rows, None


def rows_in_a_ring():
    rows = [Link(None) for _ in range(40)]
    for at, row in enumerate(rows):
        row.body = rows[at - 1]
    return rows, None


@pytest.mark.parametrize("method", some_quick(["put", "extend"], every=2))
@pytest.mark.parametrize(
    "make",
    [
        shared_through_a_tuple,
        shared_through_a_column_of_tuples,
        shared_between_two_columns,
        shared_with_a_key,
        shared_among_mixed_classes,
        rows_that_hold_their_list,
        rows_in_a_ring,
    ],
)
def test_an_object_in_a_column_stays_shared(method, make):
    check([(method, make)])


@pytest.mark.wide
@pytest.mark.parametrize("is_dict", [False, True])
def test_an_object_stays_shared_between_the_pieces_of_a_large_field(is_dict):
    def make():
        rows = [*map(Link, range(20)), *range(10_000), *map(Link, range(20))]
        rows[3].body, rows[-1].body = rows[-2], rows[5]
        return dict.fromkeys(rows, rows[7]) if is_dict else rows, rows[-9]

    check([("put" if is_dict else "extend", make)])
