"""Random operations of queues, with consumers that hold messages, fail and get lost."""

import random
from contextlib import nullcontext

from harness.archives.applications.copies import Copy
from rafthttp.features.queues import calls
from rafthttp.features.queues.operations import Join, Work, encode

QUEUES = ["mail", "pictures"]
CONSUMERS = [f"consumer/{number}" for number in range(3)]


def change_queues(copy, change):
    copy.call_library("change_queues", 0, change.data)


def work(copy, name, wish=None, settled=(), fetches=(), leaves=False):
    consumer = copy.state.consumers[name]
    operation = Work(name, consumer.fence, consumer.turn + 1, wish, settled, fetches, leaves)
    copy.call_library("consume", 0, encode(operation))


def join(copy, name):
    copy.call_library("consume", 0, encode(Join(name, "worker", 1.0)))
    work(copy, name, wish=(dict.fromkeys(QUEUES, 0), 4))


def settle(copy, name, ending, pause_ns=0, error=""):
    """End the oldest delivery of a consumer, and return the number of its message."""
    delivery, message = next(iter(copy.state.consumers[name].held.items()))
    work(copy, name, settled=[(delivery, message.number, ending, pause_ns, error)])
    return message.number


def take_step(copy, rng):
    name = rng.choice(CONSUMERS)
    queue = rng.choice(QUEUES)
    weights = {"put": 15, "lose": 25, "settle": 25, "want": 8, "fetch": 3, "leave": 2, "revive": 1}
    (step,) = rng.choices(list(weights), list(weights.values()))
    if name not in copy.state.consumers:
        join(copy, name)
    elif step == "put":
        options = {"delay": rng.choice([0, 0, 2]), "key": rng.choice([None, None, "key"])}
        change_queues(copy, calls.put(queue, b"body", priority=rng.randrange(2), **options))
    elif step == "lose":
        copy.call_library("release", name, name)
    elif step == "settle" and copy.state.consumers[name].held:
        ending = rng.choice(["done", "done", "retry", "return", "dead"])
        settle(copy, name, ending, rng.choice([0, 10**9]), rng.choice(["", "failed"]))
    elif step == "want":
        work(copy, name, wish=rng.choice([({}, 0), ({queue: rng.randrange(3)}, rng.randrange(6))]))
    elif step == "fetch":
        work(copy, name, fetches=[queue])
    elif step == "leave":
        work(copy, name, leaves=True)
    elif step == "revive":
        change_queues(copy, calls.revive(queue))


def find_messages(copy):
    places = [
        copy.state.dead_letters,
        *(consumer.held for consumer in copy.state.consumers.values()),
    ]
    for queue in copy.state.message_queues.values():
        places += [queue.waiting, queue.delayed]
    return [message for place in places for message in place.values()]


def take_steps(copy, rng):
    for _ in range(40):
        for _ in range(25):
            take_step(copy, rng)
        copy.compare()


def open_data(_actions):
    return nullcontext(Opened())


class Opened:
    async def write(self):
        copy, rng = Copy(), random.Random(0)
        copy.activate()
        take_steps(copy, rng)
        copy.store_snapshot()
        take_steps(copy, rng)
        copy.store_log()

    async def read(self):
        copy = Copy().replay()
        losses = sorted([message.number, message.losses] for message in find_messages(copy))
        return {"checksums": copy.sample_checksums(), "losses": losses}

    async def finish(self):
        """Return the numbers of the messages that consumers get after the activation."""
        copy = Copy().replay(from_snapshot=True)
        copy.activate()
        for name in CONSUMERS:
            join(copy, name)
        for queue in QUEUES:
            change_queues(copy, calls.revive(queue))
        delivered = []
        for name in CONSUMERS * 10:  # these entries outlast every delay
            work(copy, name)
            while copy.state.consumers[name].held:
                delivered.append(settle(copy, name, "done"))
        assert copy.state.queued_bytes == copy.state.dead_bytes == 0
        return sorted(delivered)
