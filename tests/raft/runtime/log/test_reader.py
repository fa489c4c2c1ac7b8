"""For how long a server remembers an entry that it could not read."""

from unittest.mock import AsyncMock, Mock

import pytest

from harness.clocks.virtual_time import in_virtual_time
from rafthttp.raft.errors import CorruptLogError
from rafthttp.raft.runtime.log.reader import LogReader


@in_virtual_time
async def test_only_a_read_that_returns_the_entry_clears_its_mark():
    core = Mock(first_index=1, last_index=9, term_at=lambda _: 1)
    disk = AsyncMock()
    disk.call.side_effect = [CorruptLogError("a wrong checksum"), [b"4"], [b"4", b"5"]]
    reader = LogReader("n1", core, Mock(), disk)
    with pytest.raises(CorruptLogError):
        await reader.read(5, 5, size_bytes_max=1)
    assert await reader.read(4, 9, size_bytes_max=1) == [b"4"]
    assert reader.unreadable == (5, 1, "a wrong checksum")
    assert await reader.read(4, 9, size_bytes_max=2) == [b"4", b"5"]
    assert reader.unreadable is None
