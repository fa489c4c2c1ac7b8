"""The code for old data is loaded only where they are met, and a copy stops if that fails."""

import sys
from decimal import Decimal
from typing import Annotated

import pytest

from harness.processes.program import Program
from harness.state.converted_shops import shop_of, to_euros
from harness.state.format1_writer import encode_call
from harness.state.typed_members import Member, Members
from rafthttp import ReplicaFailedError, StateMachine, Was, command
from rafthttp.state.builtin.versions import AGES_SINCE

NEW_CLUSTER = """
import asyncio, sys
from rafthttp import Client, Node, StateMachine, command

class Counter(StateMachine):
    count: int = 0

    @command
    def add(self) -> int:
        self.count += 1
        return self.count

async def main():
    for expected in (1, 2):  # the second start reads the snapshot
        async with Node(Counter, data_dir=sys.argv[1]) as node:
            assert await node.call(Counter.add) == expected
            await node.raft.snapshot()

asyncio.run(main())
print(*sorted(name for name in sys.modules if name.startswith("rafthttp.legacy")))
"""


class Counter(StateMachine):
    count: int = 0

    @command
    def add(self, amount: int) -> None:
        self.count += amount


@pytest.mark.slow
def test_a_new_cluster_loads_no_code_for_old_data(tmp_path):
    line = [sys.executable, "-c", NEW_CLUSTER, str(tmp_path)]
    done = Program.run(line, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert done.stdout.split() == []


@pytest.mark.parametrize("occasion", ["activation", "call", "snapshot"])
def test_a_copy_stops_if_an_installation_has_taken_format_1_away(occasion, monkeypatch):
    old = Members(Counter, format_number=1)
    _, call = encode_call(old.first.fsm, Counter.add, (1,), {})
    snapshot = old.first.snapshot()
    meet_format_1 = {
        "activation": old.replayed,
        "call": lambda: Members(Counter).apply(call),
        "snapshot": lambda: Member(Counter).fsm.restore(snapshot),
    }[occasion]
    for name in ("rules", "fields"):
        monkeypatch.setitem(sys.modules, f"rafthttp.legacy.format1.{name}", None)
    with pytest.raises(ReplicaFailedError, match="restart the process"):
        meet_format_1()


def test_only_a_log_from_before_the_ages_needs_the_imitation_of_an_earlier_release(monkeypatch):
    monkeypatch.setitem(sys.modules, "rafthttp.legacy.imitation.constructors", None)
    marked = shop_of(Annotated[Decimal, Was(int, convert=to_euros)], 2)
    earlier = Members(shop_of(int), library_version=AGES_SINCE - 1)
    today = Members(shop_of(int))

    today.deploy(marked)
    today.activate()
    earlier.deploy(shop_of(int, 2))
    with pytest.raises(ReplicaFailedError, match="restart the process"):
        earlier.deploy(marked)
