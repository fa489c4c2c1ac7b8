"""A member with tasks. Each write enqueues a letter, which waits for a courier."""

from dataclasses import dataclass
from decimal import Decimal

from serving import serve

from rafthttp import Config, Node, StateMachine, command

IS_COURIER = False
"""Whether this process delivers letters."""


@dataclass
class Letter:
    text: str
    postage: Decimal = Decimal("1.50")


class PostOffice(StateMachine):
    count: int
    numbers: dict[int, int]
    delivered: list[Letter]

    @command
    def post(self, number: int) -> int:
        self.enqueue("deliver", Letter(str(number), Decimal("0.80")))
        self.count += 1
        return self.numbers.setdefault(number, self.count)

    @command
    def record(self, letter: Letter) -> None:
        self.delivered.append(letter)


# Without trailing entries, a member that starts needs its snapshot.
node = Node(PostOffice, config=Config(trailing_logs=0), timeout=60)

if IS_COURIER:

    @node.task(concurrency=1)
    async def deliver(letter: Letter):
        await node.call(PostOffice.record, letter)


async def write(number):
    return {"numbers": await node.call_once(f"post/{number}", PostOffice.post, number)}


async def delivered():
    state = await node.read()
    return [f"{letter.text} for {letter.postage}" for letter in state.delivered]


serve(node, write, delivered, without=("delivered",))
