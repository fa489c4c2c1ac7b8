"""A node refuses a command that is far over its limit, before it copies the arguments."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from harness.state.large_calls import MIB, SHAPES, Files, refused_without_a_copy
from rafthttp import Config, Node
from rafthttp.state.encoding.call_sizes import count_least_bytes
from rafthttp.state.values.packing import pack

pytestmark = pytest.mark.slow

SCALARS = st.none() | st.integers() | st.floats() | st.text() | st.binary()
TREES = st.recursive(SCALARS, lambda trees: st.lists(trees) | st.dictionaries(SCALARS, trees))


@pytest.mark.wide
@given(TREES)
def test_the_count_never_exceeds_the_encoded_size(tree):
    assert count_least_bytes([tree]) <= len(pack(tree))


@pytest.mark.parametrize("shape", SHAPES)
async def test_a_node_refuses_without_a_copy(shape):
    function, argument = SHAPES[shape](40 * MIB)
    async with Node(Files) as node:
        with refused_without_a_copy(node.command_size_bytes_max):
            await node.call(function, argument)
        with refused_without_a_copy(node.command_size_bytes_max):
            await node.call_once("key", function, argument)


async def test_a_node_with_a_raised_limit_takes_the_command():
    async with Node(Files, config=Config(entry_size_bytes_max=22 * MIB)) as node:
        assert await node.call(Files.store, bytes(21 * MIB)) == 21 * MIB
