"""A member with a small state, which keeps its whole log."""

from serving import serve

from rafthttp import Node, StateMachine, command


class Theatre(StateMachine):
    count: int
    numbers: dict[int, int]

    @command
    def add(self, number: int) -> int:
        self.count += 1
        return self.numbers.setdefault(number, self.count)


node = Node(Theatre)


async def write(number):
    return {"numbers": await node.call_once(f"add/{number}", Theatre.add, number)}


serve(node, write)
