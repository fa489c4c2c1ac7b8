"""`Deadlines` with more keys in a slot than one dictionary takes."""

import random

import pytest

from rafthttp.state import expiring
from rafthttp.state.expiring import SLOT_NS, Deadlines


@pytest.mark.parametrize("seed", range(10))
def test_each_key_is_found_and_no_dictionary_grows_beyond_its_limit(seed, monkeypatch):
    monkeypatch.setattr(expiring, "_GROUP_KEYS_MAX", 3)
    chance, deadlines, expected, groups_max = random.Random(seed), Deadlines(), {}, 0
    for step in range(400):
        if step < 200 and (not expected or chance.random() < 0.7):
            expected[str(step)] = chance.randrange(3) * SLOT_NS
            deadlines.add(str(step), expected[str(step)])
        elif expected and chance.random() < 0.7:
            key = chance.choice(list(expected))
            deadlines.remove(key, expected.pop(key))
        elif expected:
            earliest = min(expected.values())
            assert expected.pop(deadlines.take()) == earliest
        groups = [*deadlines.keys.values(), *(g for full in deadlines.full.values() for g in full)]
        assert all(0 < len(group) <= 3 for group in groups)
        assert sorted(key for group in groups for key in group) == sorted(expected)
        groups_max = max(groups_max, len(groups))
    assert groups_max > 10
    assert deadlines == Deadlines()
