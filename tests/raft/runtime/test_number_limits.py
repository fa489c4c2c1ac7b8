"""Which terms a server takes over from one message."""

import random

import pytest

from rafthttp.raft.core.consensus import Consensus
from rafthttp.raft.core.messages import HardState
from rafthttp.raft.core.ready import CoreConfig, InitialState
from rafthttp.raft.errors import ProtocolError
from rafthttp.raft.runtime.number_limits import (
    NUMBER_MAX,
    TERM_STEP_MAX,
    check_numbers,
    is_plausible_term,
)
from rafthttp.raft.types import ServerID


def core(term: int, last: int) -> Consensus:
    runs = ((1, term),) if last else ()
    state = InitialState(
        hard_state=HardState(term, None),
        snapshot_index=0,
        snapshot_term=0,
        last_index=last,
        term_runs=runs,
        configurations=(),
    )
    return Consensus(CoreConfig(ServerID("n1")), state, random.Random(1), 0)


def test_a_server_with_a_log_accepts_only_a_limited_increase_of_the_term() -> None:
    server = core(7, 3)
    assert is_plausible_term(server, 0)
    assert is_plausible_term(server, 7 + TERM_STEP_MAX)
    assert not is_plausible_term(server, 8 + TERM_STEP_MAX)


def test_a_new_server_accepts_any_term_that_leaves_room_for_more() -> None:
    server = core(0, 0)
    assert is_plausible_term(server, 1 << 60)
    assert not is_plausible_term(server, NUMBER_MAX)


def test_terms_beyond_the_log_stores_limit_are_refused() -> None:
    server = core(NUMBER_MAX - 1, 1)
    assert is_plausible_term(server, NUMBER_MAX)
    assert not is_plausible_term(server, NUMBER_MAX + 1)


def test_indexes_beyond_the_log_stores_limit_are_refused() -> None:
    server = core(1, 1)
    check_numbers(server, 1, 0, NUMBER_MAX)
    with pytest.raises(ProtocolError, match="index"):
        check_numbers(server, 1, 0, NUMBER_MAX + 1)
    with pytest.raises(ProtocolError, match="term"):
        check_numbers(server, 1 << 50, 0)
