"""A remembered outcome has the bytes that msgpack gives it, on which snapshots depend."""

import msgpack
import pytest

from rafthttp.state.sessions.answers import encode_outcome


@pytest.mark.parametrize("size", [0, 255, 256, 65535, 65536])
def test_an_outcome_is_packed_as_msgpack_packs_it(size):
    answer = bytes(size)
    assert encode_outcome(answer, is_refusal=True) == b"\x03" + msgpack.packb(answer)
