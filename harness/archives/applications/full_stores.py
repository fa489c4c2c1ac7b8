"""A cache and queues that are overfilled, so that their limits and evictions decide."""

import random
from contextlib import nullcontext

from harness.archives.applications.copies import Copy
from rafthttp.features.cache.requests import CacheRequests
from rafthttp.features.queues import calls
from rafthttp.features.queues.operations import Limit, encode

NAMESPACES = [
    "django/pages",
    "django/sessions",
    "django:1/other",
    "django:2/other",
    "celery/results",
]
LIMIT_BYTES = 32 << 10


def overfill_with_revoked_messages_and_replies(copy):
    copy.call_library("change_queues", 0, encode(Limit("busy", 4000)))
    for delay in [0, 86400] * 10:
        for change in (
            calls.put("busy", b"revoked", delay=delay, revocation_id="id"),
            calls.revoke(["id"]),
            calls.put("busy", b"reply", queue_expires=0),
        ):
            copy.call_library("change_queues", 0, change.data)


def overfill(copy, seed):
    rng = random.Random(seed)
    for _ in range(500):
        namespace = CacheRequests.of(rng.choice(NAMESPACES), LIMIT_BYTES)
        value = b"x" * int(50 * 200 ** rng.random() ** 2)
        store = namespace.store(f"key{rng.randrange(300)}", value, rng.choice([None, 60]), True)
        copy.call_library("change_cache", 0, store.data)
        put = calls.put("mail", b"body", delay=rng.choice([0, 5, 86400]))
        copy.call_library("change_queues", 0, put.data)
    overfill_with_revoked_messages_and_replies(copy)
    copy.compare()


def describe_contents(copy):
    queue = copy.state.message_queues["mail"]
    messages = [*queue.waiting.values(), *queue.delayed.values()]
    namespaces = copy.state.namespaces
    assert all(namespace.evictions for namespace in namespaces.values())
    busy = copy.state.message_queues.get("busy")
    return {
        "busy": busy and sorted([*busy.waiting, *busy.revoked]),
        "keys": {name: list(namespace.records) for name, namespace in namespaces.items()},
        "costs": {name: namespace.size_bytes for name, namespace in namespaces.items()},
        "messages": sorted(message.number for message in messages),
    }


def open_data(_actions):
    return nullcontext(Opened())


class Opened:
    async def write(self):
        copy = Copy()
        copy.activate()
        copy.call_library("change_queues", 0, encode(Limit("mail", LIMIT_BYTES)))
        overfill(copy, seed=1)
        copy.store_snapshot()
        overfill(copy, seed=2)
        copy.store_log()

    async def read(self):
        copy = Copy().replay()
        return {"checksums": copy.sample_checksums(), "contents": describe_contents(copy)}

    async def finish(self):
        """Return the contents after the activation. Both copies must then go on alike."""
        outcomes = []
        for from_snapshot in (False, True):
            copy = Copy().replay(from_snapshot=from_snapshot)
            copy.activate()
            activated = describe_contents(copy)
            overfill(copy, seed=3)
            outcomes.append([activated, describe_contents(copy), copy.checksums[-1]])
        assert outcomes[0] == outcomes[1], "the snapshot and the log lead to different states"
        return activated
