"""Applies random operations of queues to a copy of the state, and prints what a test compares.

`write FILE SEED` writes the log, and prints its checksums and the messages that are left.
`upgrade FILE` prints the checksums of its replay, and the messages that it delivers once its own
release is active.
"""

import json
import random
import sys
from pathlib import Path

from harness.releases.any_release import make_copy
from rafthttp import Log, StateMachine
from rafthttp.features.queues import calls
from rafthttp.features.queues.operations import Join, Work, encode
from rafthttp.raft.types import LogType
from rafthttp.state.replica.comparison import StateDivider

QUEUES = ["mail", "pictures"]
CONSUMERS = [f"consumer/{number}" for number in range(3)]
ENTRY_NS = 10**8


class Empty(StateMachine):
    pass


fsm = make_copy(Empty)
ClusterState = type(fsm.cluster)
state = fsm.cluster
log = []
checksums = []


def apply(entry):
    log.append(entry.hex())
    fsm.apply(Log(len(log), 1, LogType.COMMAND, entry, appended_at_ns=len(log) * ENTRY_NS))
    checksums.append([fsm.history.checksum, fsm.history.results])


def call(function, *arguments):
    apply(fsm.encode(function, arguments, {})[1])


def change_queues(change):
    call(ClusterState.change_queues, 0, change.data)


def work(name, wish=None, settled=(), fetches=(), leaves=False):
    consumer = state.consumers[name]
    operation = Work(name, consumer.fence, consumer.turn + 1, wish, settled, fetches, leaves)
    call(ClusterState.consume, 0, encode(operation))


def join(name):
    call(ClusterState.consume, 0, encode(Join(name, "worker", 1.0)))
    work(name, wish=(dict.fromkeys(QUEUES, 0), 4))


def settle(name, ending, pause_ns=0, error=""):
    """Ends the oldest delivery of a consumer, and returns the number of its message."""
    delivery, message = next(iter(state.consumers[name].held.items()))
    work(name, settled=[(delivery, message.number, ending, pause_ns, error)])
    return message.number


def take_step(rng):
    name = rng.choice(CONSUMERS)
    queue = rng.choice(QUEUES)
    weights = {"put": 15, "lose": 25, "settle": 25, "want": 8, "fetch": 3, "leave": 2, "revive": 1}
    (step,) = rng.choices(list(weights), list(weights.values()))
    if name not in state.consumers:
        join(name)
    elif step == "put":
        options = {"delay": rng.choice([0, 0, 2]), "key": rng.choice([None, None, "key"])}
        change_queues(calls.put(queue, b"body", priority=rng.randrange(2), **options))
    elif step == "lose":
        call(ClusterState.release, name, name)
    elif step == "settle" and state.consumers[name].held:
        ending = rng.choice(["done", "done", "retry", "return", "dead"])
        settle(name, ending, rng.choice([0, 10**9]), rng.choice(["", "failed"]))
    elif step == "want":
        work(name, wish=rng.choice([({}, 0), ({queue: rng.randrange(3)}, rng.randrange(6))]))
    elif step == "fetch":
        work(name, fetches=[queue])
    elif step == "leave":
        work(name, leaves=True)
    elif step == "revive":
        change_queues(calls.revive(queue))


def find_messages():
    places = [state.dead_letters, *(consumer.held for consumer in state.consumers.values())]
    for queue in state.message_queues.values():
        places += [queue.waiting, queue.delayed]
    return [message for place in places for message in place.values()]


def write(path, seed):
    rng = random.Random(seed)
    apply(fsm.activation())
    while len(log) < 2000 or {message.losses for message in find_messages()} != set(range(6)):
        assert len(log) < 20_000, "the messages never had every number of losses"
        for _ in range(25):
            take_step(rng)
        divider = StateDivider(fsm.rules)
        while parts := divider.next_parts(fsm.rules):
            call(ClusterState.compare, parts)
    Path(path).write_text(json.dumps(log))
    return {"checksums": checksums, "messages": [message.number for message in find_messages()]}


def upgrade(path):
    for entry in json.loads(Path(path).read_text()):
        apply(bytes.fromhex(entry))
    replayed = checksums.copy()
    apply(fsm.activation())
    for queue in QUEUES:
        change_queues(calls.revive(queue))
    for name in CONSUMERS:
        join(name)
    delivered = []
    for name in CONSUMERS * 10:  # these entries outlast every delay
        work(name)
        while state.consumers[name].held:
            delivered.append(settle(name, "done"))
    assert state.queued_bytes == state.dead_bytes == 0
    return {"checksums": replayed, "messages": delivered}


action = {"write": write, "upgrade": upgrade}[sys.argv[1]]
print(json.dumps(action(*sys.argv[2:])))
