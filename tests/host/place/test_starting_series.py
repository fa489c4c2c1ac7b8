"""The file `starting` counts the starts in a series, from which the pauses grow."""

import random

from msgspec.structs import replace

from rafthttp.host.place.starting import StartAttempt


def test_only_a_member_that_has_served_for_long_ends_a_series_however_slow_the_starts_are():
    rng = random.Random(1)
    now = 1e9
    attempt = StartAttempt()
    for _ in range(20):
        for earlier_starts in range(rng.randint(1, 10)):
            attempt = attempt.following(now)
            assert (attempt.earlier_starts, attempt.progress) == (earlier_starts, None)
            now += rng.uniform(0, 600)
            attempt = replace(attempt, ended=now, progress="it reads its data")
            now += rng.uniform(0, 35)
        now += rng.uniform(60, 600)
