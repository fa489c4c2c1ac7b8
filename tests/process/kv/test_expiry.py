"""A million keys that expire in the same second cost no leader, and few entries."""

import pytest

from bench.figures import expiry
from rafthttp.state.expiring import REMOVALS_MAX

pytestmark = pytest.mark.soak


@pytest.mark.timeout(300)
def test_a_million_keys_are_removed_in_bounded_entries_under_one_leader(tmp_path):
    phases = expiry.expire(expiry.COUNT, 60, tmp_path)
    print(phases)
    for start, full, end in zip(phases["start"], phases["fill"], phases["expiry"], strict=True):
        assert (full["keys"], end["keys"]) == (expiry.COUNT, 0)
        assert (end["counted_bytes"], end["evictions"]) == (0, 0)
        assert (end["term"], end["leads"]) == (start["term"], start["leads"])
        assert end["objects"] - start["objects"] < (full["objects"] - start["objects"]) / 10
        assert end["calls"] > 10
    least = expiry.COUNT // REMOVALS_MAX
    assert least <= expiry.removal_entries(phases) < 2 * least
