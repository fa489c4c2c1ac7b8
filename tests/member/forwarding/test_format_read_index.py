"""The request for a read index: its timeout, and what it says of the follower."""

import msgpack
import pytest

from rafthttp.member.forwarding.format import (
    VERSION,
    ForwardFormatError,
    decode_read_index,
    encode_read_index,
)
from rafthttp.raft.types import Asker


@pytest.mark.parametrize("milliseconds", [0, -1, 1 << 63, 1.5, True, "5", None])
def test_a_timeout_out_of_bounds_is_refused(milliseconds):
    with pytest.raises(ForwardFormatError, match="out of bounds"):
        decode_read_index(msgpack.packb([VERSION, milliseconds]))


def test_the_follower_is_described_behind_the_timeout():
    body = encode_read_index(2, Asker("n2", 3, 40))
    assert msgpack.unpackb(body) == [1, 2000, "n2", 3, 40]
    assert decode_read_index(body) == (2, Asker("n2", 3, 40))


@pytest.mark.parametrize("rest", [[], ["n2", 3], ["n2", "3", 40], [[], 3, 40], ["n2", True, 40]])
def test_a_missing_or_malformed_description_counts_for_nothing(rest):
    assert decode_read_index(msgpack.packb([VERSION, 2000, *rest])) == (2, None)
