"""The windows of rate limits, against a plain list of the hits that they admitted."""

import math
import random
from collections import deque
from fractions import Fraction

import pytest

from harness.suite.sizes import some_quick
from rafthttp.features.cache.namespace import Namespace
from rafthttp.features.cache.operations import Hit, Store
from rafthttp.features.cache.records import INTEGER_MAX
from rafthttp.features.cache.windows import MovingWindow, SlidingWindow

START_NS = 1_800_000_000 * 10**9
SEEDS = range(20)


def hit(space: Namespace, now: int, amount: int, limit: int, window: int, is_moving: bool) -> bool:
    return Hit("limits", 0, "key", amount, limit, window, is_moving).apply(space, now)


def attempts(seed: int) -> tuple[int, list[tuple[int, int, int]]]:
    """Return a window, and the time, amount and limit of hits, many of them at its edges."""
    rng = random.Random(seed)
    window = rng.choice([1, 10, 1000, 60 * 10**9])
    # The sums of a moving window wrap around with the largest unit.
    unit = rng.choice([1, 1, INTEGER_MAX // 16])
    now, limit, made = START_NS, rng.randint(1, 12), []
    for _ in range(150):
        if rng.random() < 0.1:
            now += rng.choice([window - 1, window, window + 1, 2 * window - 1, 2 * window])
        else:
            now += rng.choice([0, 1, window // 10, rng.randint(0, window // 3)])
        if rng.random() < 0.03:
            limit = rng.randint(0, 12)
        made.append((now, unit * rng.choice([0, 1, 1, 1, 2, 5, limit, limit + 1]), unit * limit))
    return window, made


@pytest.mark.parametrize("seed", some_quick(SEEDS, every=5))
def test_a_moving_window_admits_what_a_list_of_hits_admits(seed: int) -> None:
    (window, made), space = attempts(seed), Namespace()
    hits: list[tuple[int, int]] = []
    for now, amount, limit in made:
        hits = [(at, count) for at, count in hits if at > now - window]
        total = sum(count for _, count in hits)
        seen = MovingWindow(space.find("key", now), window, now)
        assert (seen.count, seen.oldest_ns) == (total, hits[0][0] if hits else now)
        assert (space.find("key", now) is None) == (not hits)
        fits = total + amount <= limit
        assert hit(space, now, amount, limit, window, True) == fits
        if fits and amount:
            hits.append((now, amount))


@pytest.mark.parametrize("seed", some_quick(SEEDS, every=5))
def test_a_sliding_window_weighs_the_previous_hits_as_limits_does(seed: int) -> None:
    (window, made), space = attempts(seed), Namespace()
    hits: list[tuple[int, int]] = []
    for now, amount, limit in made:
        first = hits[0][0] if hits else now
        number, passed = divmod(now - first, window)
        previous, current = (
            sum(count for at, count in hits if (at - first) // window == which)
            for which in (number - 1, number)
        )
        if not previous and not current:  # the next hit begins a new series of windows
            hits, passed = [], 0
        seen = SlidingWindow(space.find("key", now), window, now)
        assert (seen.previous, seen.current, seen.left_ns) == (previous, current, window - passed)
        assert (space.find("key", now) is None) == (not hits)
        weighted = previous * Fraction(window - passed, window) + current
        fits = math.floor(weighted) + amount <= limit
        assert hit(space, now, amount, limit, window, False) == fits
        if fits and amount:
            hits.append((now, amount))


@pytest.mark.wide
def test_a_crowded_moving_window_stays_small_and_errs_only_by_refusing_briefly() -> None:
    rng, space, window, limit = random.Random(0), Namespace(), 10**9, 9000
    step = window // 4096 + 1
    hits, recent = deque[int](), deque[int]()
    now, size, refused = START_NS, 0, 0
    while now < START_NS + 1.5 * window:
        now += rng.randint(0, 2 * window // 11_000)
        for times, length in ((hits, window), (recent, window + step)):
            while times and times[0] <= now - length:
                times.popleft()
        if hit(space, now, 1, limit, window, True):
            hits.append(now)
            recent.append(now)
            assert len(hits) <= limit
        else:
            refused += 1
            assert len(recent) >= limit
        size = max(size, len(space.records["key"]))
    assert refused > 1000
    assert 4096 * 16 < size < 2 * 4096 * 16


@pytest.mark.parametrize("is_moving", [True, False])
def test_a_hit_replaces_a_value_of_another_kind(is_moving: bool) -> None:
    space = Namespace()
    Store("limits", 0, {"key": b"ttext"}, None, True).apply(space, START_NS)
    for kind in (is_moving, not is_moving):
        assert [hit(space, START_NS, 1, 1, 10, kind) for _ in range(2)] == [True, False]
