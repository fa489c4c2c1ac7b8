"""The leader refuses a request for the read index whose timeout is not a sensible number."""

import msgpack
import pytest

from rafthttp.node.forwarding.format import VERSION, ForwardFormatError, decode_read_index


@pytest.mark.parametrize("milliseconds", [0, -1, 1 << 63, 1.5, True, "5", None])
def test_a_timeout_out_of_bounds_is_refused(milliseconds):
    with pytest.raises(ForwardFormatError, match="out of bounds"):
        decode_read_index(msgpack.packb([VERSION, milliseconds]))
