"""`self.entry.random` differs between clusters, and earlier entries keep their numbers."""

import random

from harness.state.typed_members import Members
from rafthttp import Node, StateMachine, command, query


class Lottery(StateMachine):
    @command
    def draw(self) -> tuple[int, int]:
        return self.entry.index, self.entry.random.getrandbits(64)

    @query
    def peek(self) -> int:
        return self.entry.random.getrandbits(64)


def test_the_index_alone_is_the_seed_until_version_19_is_active():
    members = Members(Lottery, Lottery, library_version=18)
    index, number = members.call(Lottery.draw)
    assert number == random.Random(index).getrandbits(64)

    members.apply(members.first.fsm.activation())
    members.members.append(members.first.restarted())  # `call` compares the answers of all copies
    index, number = members.call(Lottery.draw)
    seed = (members.log[-1].appended_at_ns << 64) + index
    assert number == random.Random(seed).getrandbits(64)
    assert members.call(Lottery.peek) == number


async def test_two_clusters_draw_different_numbers():
    numbers = []
    for _ in range(2):
        async with Node(Lottery) as node:
            numbers += [(await node.call(Lottery.draw))[1] for _ in range(10)]
    assert len(set(numbers)) == 20
