"""A description with a correct checksum, but a negative number."""

import pytest

from rafthttp.raft.storage.protocols import SnapshotMeta
from rafthttp.raft.storage.snapshot_meta import (
    BrokenMetaError,
    StoredMeta,
    decode_meta,
    encode_meta,
)
from rafthttp.raft.types import Configuration, Server

NUMBERS = {"index": 5, "term": 1, "configuration_index": 1, "size": 0}


def encoded(**changes):
    meta = SnapshotMeta(
        id="s", configuration=Configuration((Server("n1", "a:1"),)), **NUMBERS | changes
    )
    return encode_meta(StoredMeta(meta, 64 * "0"))


@pytest.mark.parametrize("name", NUMBERS)
def test_it_is_refused(name):
    assert getattr(decode_meta(encoded()).meta, name) == NUMBERS[name]
    with pytest.raises(BrokenMetaError):
        decode_meta(encoded(**{name: -1}))
