"""A member with tasks and local reads. Each write enqueues a letter, which waits for a courier."""

from dataclasses import dataclass
from decimal import Decimal

from serving import Probe, serve

from rafthttp import Config, Node, command

IS_COURIER = False
"""Whether this process delivers letters."""


@dataclass
class Letter:
    text: str
    postage: Decimal = Decimal("1.50")


class PostOffice(Probe):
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
notices = node.cache.namespace("notices", local_reads=True)

if IS_COURIER:

    @node.task(concurrency=1)
    async def deliver(letter: Letter):
        await node.call(PostOffice.record, letter)


@node.task(attempts=1)
async def forward(letter: Letter):
    if not IS_COURIER:
        raise LookupError("no courier")
    await node.call(PostOffice.record, letter)


async def write(number):
    return {"numbers": await node.call_once(f"post/{number}", PostOffice.post, number)}


async def enqueue(text, task="deliver", **options):
    await node.enqueue(task, Letter(text), **options)


async def delivered():
    state = await node.read()
    return [f"{letter.text} for {letter.postage}" for letter in state.delivered]


async def set_notice(text):
    await notices.set("notice", text)


async def get_notice():
    return await notices.get("notice")


serve(node, write, enqueue, delivered, set_notice, get_notice, without=("delivered",))
