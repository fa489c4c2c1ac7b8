"""The hits of a full cache beside exact LRU. A miss writes its key, and all reads are reported."""

import random
from collections import OrderedDict, defaultdict

import pytest

from harness.cache.copies import Copies

LIMIT = 1 << 20


def zipf(rng, key_count, read_count):
    weights = [1 / (rank + 1) for rank in range(key_count)]
    return rng.choices(range(key_count), weights, k=read_count)


# A load is a list of reads: the key, the size of its value, and whether the read is measured.
# Nobody reads a negative key again.
def mixed_sizes(rng):
    sizes = [int(600 * 80 ** rng.random() ** 3) for _ in range(2500)]
    return [(key, sizes[key], step > 2000) for step, key in enumerate(zipf(rng, 2500, 7000))]


def dead_keys(rng):
    dead = [(-key, 50 + int(200 * 125 ** rng.random() ** 4), False) for key in range(1, 940)]
    live = [(key, 25_000, turn == 2) for turn in range(3) for key in rng.sample(range(19), 19)]
    return dead + live


def crawler(rng):
    return [
        (key, 2000, step > 2500) if step % 20 else (-step - 1, 50_000, False)
        for step, key in enumerate(zipf(rng, 125, 7500))
    ]


def robot(rng, size=1000):
    """Reads count only in the last tenth of the first filling, so measure well after that."""
    filling = 2 * LIMIT // (size + 200)
    return [
        (-step, size, False) if step % 2 else (rng.randrange(60), size, step > 1.5 * filling)
        for step in range(3 * filling)
    ]


def robot_with_tiny_sessions(rng):
    return robot(rng, 128)


def hits_of_lru(reads):
    costs = OrderedDict()
    total = 0
    hits = 0
    for key, size, is_measured in reads:
        if key in costs:
            hits += is_measured
            costs.move_to_end(key)
            continue
        costs[key] = 200 + len(str(key)) + size
        total += costs[key]
        while total > LIMIT:
            total -= costs.popitem(last=False)[1]
    return hits


def hits_of_state(reads, live_name, dead_name):
    copies = Copies()
    del copies.members[1]
    reported = defaultdict(list)
    hits = 0
    for step, (key, size, is_measured) in enumerate(reads):
        name = dead_name if key < 0 else live_name
        space = copies.state.namespaces.get(name)
        if space and str(key) in space.records:
            hits += is_measured
            reported[name] += copies.state.older_keys(name, [str(key)])
        else:
            copies.cache.namespace(name, size_max=LIMIT).set(str(key), bytes(size))
        if step % 25 == 0:
            copies.mark_reads(dict(reported))
            reported.clear()
    return hits


@pytest.mark.wide
@pytest.mark.parametrize("prefixes", [("django", "django"), ("django:2", "django:1")])
@pytest.mark.parametrize(
    ("load", "kind"),
    [
        (mixed_sizes, "other"),
        (dead_keys, "other"),
        (crawler, "pages"),
        (robot, "sessions"),
        (robot_with_tiny_sessions, "sessions"),
    ],
)
def test_a_full_cache_hits_as_often_as_exact_lru(load, kind, prefixes):
    reads = load(random.Random(1))
    names = [f"{prefix}/{kind}" for prefix in prefixes]
    assert hits_of_state(reads, *names) >= hits_of_lru(reads) > 0
