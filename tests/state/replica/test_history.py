"""Checksums of copies of a state: equal while the states are, and different afterwards."""

import zlib
from typing import Any

import pytest

from harness.state.format1_writer import encode_call
from harness.state.typed_members import format_1_activation
from rafthttp import Log, StateMachine, command
from rafthttp.features.cluster_state import ClusterState
from rafthttp.raft.types import LogType
from rafthttp.state.replica import history
from rafthttp.state.replica.fsm import TypedFSM
from rafthttp.state.replica.history import History


class Prices(StateMachine):
    prices: dict[str, float]

    @command
    def set(self, name: str, price: float) -> None:
        self.prices[name] = price

    @command
    def reset(self, name: str) -> float:
        self.prices[name] = 0  # a whole number, which format 1 turns into 0.0
        return self.prices[name]


def member(format_number: int = 2) -> TypedFSM[Prices]:
    fsm = TypedFSM(Prices, ClusterState)
    apply(fsm, 1, fsm.activation() if format_number == 2 else format_1_activation(Prices))
    return fsm


def apply(fsm: TypedFSM[Prices], index: int, entry: bytes) -> None:
    fsm.apply(Log(index, 1, LogType.COMMAND, entry, appended_at_ns=index * 10**9))


def call(fsm: TypedFSM[Prices], index: int, function: Any, *args: Any) -> None:
    apply(fsm, index, encode_call(fsm, function, args, {})[1])


@pytest.mark.parametrize("format_number", [1, 2])
def test_a_difference_shows_also_where_commands_return_nothing(format_number: int) -> None:
    first, second = member(format_number), member(format_number)
    call(first, 2, Prices.set, "a", 1.5)
    call(second, 2, Prices.set, "a", 1.5)
    assert first.history.checksum_at(2) == second.history.checksum_at(2) is not None
    second.application.prices["a"] = 2.5
    call(first, 3, Prices.set, "b", 1.5)
    call(second, 3, Prices.set, "b", 1.5)
    assert first.history.checksum_at(3) != second.history.checksum_at(3)


@pytest.mark.slow
def test_a_whole_number_in_a_float_is_no_difference_in_format_1() -> None:
    first, second = member(1), member(1)
    call(first, 2, Prices.reset, "a")
    call(second, 2, Prices.reset, "a")
    second.application.prices["a"] = 0.0
    call(first, 3, Prices.set, "b", 1)
    call(second, 3, Prices.set, "b", 1.0)
    assert first.history.checksum == second.history.checksum


def test_only_the_last_commands_are_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(history, "COMMANDS_MAX", 3)
    kept = History()
    for index in (2, 3, 5, 8):
        kept.add(index, b"data", b"answer")
    assert kept.after(kept.floor) == [3, 5, 8]
    assert kept.floor == 2
    assert kept.after(5) == [8]
    assert kept.checksum_at(4) is kept.checksum_at(1) is None
    assert kept.checksum_at(2) == zlib.crc32(b"answer")
    monkeypatch.setattr(history, "SIZE_BYTES_MAX", 10)
    kept.add(9, b"12345678", b"")
    assert kept.floor >= 3
