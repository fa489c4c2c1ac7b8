"""Numbers and text that msgpack lacks come back, also as keys."""

import pytest

from rafthttp.state.values.packing import pack, unpack


@pytest.mark.parametrize("value", [1 << 64, -(1 << 63) - 1, 10**400, "\ud800", "a\udfff\U0001f600"])
def test_a_value_that_msgpack_lacks_comes_back_in_every_place(value):
    tree = {value: [value, (1 << 64) - 1, -(1 << 63)], "plain": value}
    assert unpack(pack(tree)) == tree
