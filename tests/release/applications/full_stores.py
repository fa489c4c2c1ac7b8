"""Overfills the cache and the queues of a copy of the state, and prints what a test compares.

The arguments are a directory and an action. `write` stores its log and a snapshot there.
`replay` applies that log. `upgrade log` and `upgrade snapshot` start from one of the two, activate
their own release, and go on writing.
"""

import json
import random
import sys
from io import BytesIO
from pathlib import Path
from zlib import crc32

from harness.releases.any_release import make_copy
from rafthttp import Log, StateMachine
from rafthttp.features.queues import calls
from rafthttp.features.queues.operations import Limit, encode
from rafthttp.raft.types import LogType
from rafthttp.state.replica.comparison import StateDivider

try:
    from rafthttp.features.cache.requests import CacheRequests
except ImportError:  # up to 0.7
    from rafthttp.features.cache.requests import Requests as CacheRequests

NAMESPACES = [
    "django/pages",
    "django/sessions",
    "django:1/other",
    "django:2/other",
    "celery/results",
]
LIMIT_BYTES = 32 << 10
START_NS = 10**18
ENTRY_NS = 10**8
LOG = Path(sys.argv[1], "log")
SNAPSHOT = Path(sys.argv[1], "snapshot")


class Empty(StateMachine):
    pass


fsm = make_copy(Empty)
ClusterState = type(fsm.cluster)
log = []
checksums = []


def apply(entry):
    log.append(entry.hex())
    fsm.apply(
        Log(len(log), 1, LogType.COMMAND, entry, appended_at_ns=START_NS + len(log) * ENTRY_NS)
    )
    checksums.append([fsm.history.checksum, fsm.history.results])


def call(function, *arguments):
    apply(fsm.encode(function, arguments, {})[1])


def overfill_with_revoked_messages_and_replies():
    call(ClusterState.change_queues, 0, encode(Limit("busy", 4000)))
    for delay in [0, 86400] * 10:
        for change in (
            calls.put("busy", b"revoked", delay=delay, revocation_id="id"),
            calls.revoke(["id"]),
            calls.put("busy", b"reply", queue_expires=0),
        ):
            call(ClusterState.change_queues, 0, change.data)


def overfill(seed):
    rng = random.Random(seed)
    for _ in range(1000):
        namespace = CacheRequests.of(rng.choice(NAMESPACES), LIMIT_BYTES)
        value = b"x" * int(50 * 200 ** rng.random() ** 2)
        store = namespace.store(f"key{rng.randrange(300)}", value, rng.choice([None, 60]), True)
        call(ClusterState.change_cache, 0, store.data)
        put = calls.put("mail", b"body", delay=rng.choice([0, 5, 86400]))
        call(ClusterState.change_queues, 0, put.data)
    if ClusterState.version >= 13:
        overfill_with_revoked_messages_and_replies()
    divider = StateDivider(fsm.rules)
    while parts := divider.next_parts(fsm.rules):
        call(ClusterState.compare, parts)


def take_snapshot():
    sink = BytesIO()
    fsm.snapshot().persist(sink)
    return sink.getvalue()


def describe_contents():
    queue = fsm.cluster.message_queues["mail"]
    messages = [*queue.waiting.values(), *queue.delayed.values()]
    namespaces = fsm.cluster.namespaces
    assert all(namespace.evictions for namespace in namespaces.values())
    busy = fsm.cluster.message_queues.get("busy")
    return {
        "busy": busy and sorted([*busy.waiting, *getattr(busy, "revoked", ())]),
        "keys": {name: list(namespace.records) for name, namespace in namespaces.items()},
        "costs": {name: namespace.size_bytes for name, namespace in namespaces.items()},
        "messages": sorted(message.number for message in messages),
    }


def describe_copy():
    snapshot = crc32(take_snapshot())
    return {"checksums": checksums, "snapshot": snapshot, "contents": describe_contents()}


def write():
    apply(fsm.activation())
    call(ClusterState.change_queues, 0, encode(Limit("mail", LIMIT_BYTES)))
    overfill(seed=1)
    LOG.write_text(json.dumps(log))
    SNAPSHOT.write_bytes(take_snapshot())
    return describe_copy()


def replay():
    for entry in json.loads(LOG.read_text()):
        apply(bytes.fromhex(entry))
    return describe_copy()


def upgrade(source):
    if source == "log":
        replay()
        checksums.clear()
    else:
        log.extend(json.loads(LOG.read_text()))
        fsm.restore(BytesIO(SNAPSHOT.read_bytes()))
    apply(fsm.activation())
    activated = describe_contents()
    overfill(seed=2)
    return {"activated": activated, "checksums": checksums, "contents": describe_contents()}


action = {"write": write, "replay": replay, "upgrade": upgrade}[sys.argv[2]]
print(json.dumps(action(*sys.argv[3:])))
