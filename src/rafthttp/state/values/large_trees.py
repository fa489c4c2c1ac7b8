"""Pack and unpack a tree of any size in short steps. The bytes are those of `packing`.

An array or a map of msgpack is a head with its length, and then its items. So msgspec can handle a
run of small items at a time, and only the containers around these runs are handled here.
"""

from __future__ import annotations

import mmap
from collections.abc import Iterable, Iterator
from datetime import datetime
from gc import get_referents
from itertools import chain
from operator import length_hint
from typing import Any, Final, TypeAlias

import msgpack

from rafthttp.raft.support.object_graphs import free
from rafthttp.raft.support.steps import spend
from rafthttp.state.values.packing import SCALARS, Later, pack, unpack

Data: TypeAlias = bytes | memoryview

_JOINED_BYTES_MAX: Final = 4 << 20
_RUN_BYTES: Final = 32 << 10
"""The size of a run. Only a single text can be larger."""
_VALUE_BYTES: Final = 8
"""What a value counts for before it is packed, apart from its text."""

_CONTAINERS: Final = frozenset({list, tuple, dict})
_PLAIN: Final = SCALARS | _CONTAINERS | {datetime}

_SHORT_MAP: Final = 0x80
_SHORT_ARRAY: Final = 0x90
_SHORT_LENGTH_MAX: Final = 15
_ARRAY_16: Final = 0xDC
_MAP_16: Final = 0xDE
"""The first byte of a head with a length of 16 bits. The next higher byte stands for 32 bits."""
_LENGTH_BYTES: Final = {
    0xC4: 1,
    0xC5: 2,
    0xC6: 4,  # bytes
    0xC7: 1,
    0xC8: 2,
    0xC9: 4,  # extension types
    0xD9: 1,
    0xDA: 2,
    0xDB: 4,  # text
    0xDC: 2,
    0xDD: 4,
    0xDE: 2,
    0xDF: 4,  # arrays and maps
}
"""The size of the length that follows each of these first bytes."""
_EXTENSIONS: Final = (0xC7, 0xC8, 0xC9)


def joined(parts: Iterable[bytes]) -> Data:
    """Return the bytes of all parts.

    Python holds its global lock while it frees much memory, unless that is an `mmap`.
    """
    blocks: list[Data] = []
    rest: list[Data] = []
    size = 0
    for part in parts:
        rest.append(part)
        size += len(part)
        if size > _JOINED_BYTES_MAX:
            blocks.append(_mapped(rest))
            size = 0
    if not blocks:
        return b"".join(rest)
    blocks += rest
    return _mapped(blocks)


def _mapped(parts: list[Data]) -> memoryview:
    """Move the bytes out of a list."""
    end = sum(map(len, parts))
    data = mmap.mmap(-1, end, mmap.MAP_PRIVATE)
    while parts:
        part = parts.pop()
        data[end - len(part) : end] = part
        end -= len(part)
        spend(len(part) // _VALUE_BYTES)
    return memoryview(data)


def pack_in_steps(tree: Any) -> Data:
    """Return the same bytes as `pack`."""
    return joined(_packed([tree])) if _estimate([tree]) is None else pack(tree)


def _packed(items: Any) -> Iterator[bytes]:
    """Yield the bytes of the items of a list or a tuple."""
    at, count = 0, max(_RUN_BYTES // _VALUE_BYTES // 4, 1)
    while at < len(items):
        run = items[at : at + count]
        size = _estimate(run)
        spend((size or _RUN_BYTES) // _VALUE_BYTES)
        count = _next_count(len(run), size)
        if size is not None:
            yield pack(run)[len(_head(len(run))) :]
        elif len(run) > 1:
            continue
        elif type(run[0]) is Later:
            made = [run[0].make()]
            yield from _packed(made)
            free(made)
        elif type(run[0]) is dict:  # only attributes and a few keys are written as a map
            yield _head(len(run[0]), is_map=True)
            yield from _packed(list(chain.from_iterable(run[0].items())))
        elif type(run[0]) in _CONTAINERS:
            yield _head(len(run[0]))
            yield from _packed(run[0])
        else:
            yield pack(run[0])
        at += len(run)


def _estimate(trees: Any) -> int | None:
    """Return about how many bytes some trees take, or None if that may be more than a run."""
    size = 0
    while trees:
        # The length of a container counts, too, so that a large one is not opened.
        size += len(trees) * _VALUE_BYTES + sum(map(length_hint, trees))
        if size > _RUN_BYTES or not _PLAIN.issuperset(map(type, trees)):
            return None
        trees = get_referents(*trees)
    return size


def _next_count(count: int, size: int | None) -> int:
    """Return how many items to try next, after so many had this size or were too large."""
    if size is None:
        return max(count // 4, 1)
    return max(min(count * 4, count * _RUN_BYTES * 3 // (size * 4)), 1)


def _head(length: int, *, is_map: bool = False) -> bytes:
    if length <= _SHORT_LENGTH_MAX:
        return bytes([(_SHORT_MAP if is_map else _SHORT_ARRAY) + length])
    first = _MAP_16 if is_map else _ARRAY_16
    if length >> 16:
        first += 1
    return bytes([first]) + length.to_bytes(_LENGTH_BYTES[first])


def unpack_in_steps(data: Data) -> Any:
    """Return the same as `unpack`. Damaged data may raise any exception."""
    if len(data) <= _RUN_BYTES:
        return unpack(data)
    source = _Source(data)
    tree = source.large_value()
    if source.at != len(data):
        raise ValueError("the data does not end with its value")
    return tree


class _Source:
    """Bytes of msgpack, and the position of the next value in them."""

    def __init__(self, data: Data) -> None:
        self._data = memoryview(data)
        self.at = 0

    def large_value(self) -> Any:
        """Read a container in runs, or a long text at once."""
        data, start = self._data, self.at
        first = data[start]
        if _SHORT_MAP <= first <= _SHORT_ARRAY + _SHORT_LENGTH_MAX:
            self.at += 1
            length, is_map = first & _SHORT_LENGTH_MAX, first < _SHORT_ARRAY
        elif first in _LENGTH_BYTES:
            self.at += 1 + _LENGTH_BYTES[first]
            length, is_map = int.from_bytes(data[start + 1 : self.at]), first >= _MAP_16
            if first < _ARRAY_16:
                self.at += length + (first in _EXTENSIONS)
                return unpack(data[start : self.at])
        else:
            raise ValueError("the data is cut off or damaged")
        items: list[Any] = []
        for run in self._runs(length * 2 if is_map else length):
            items += run
        return dict(zip(items[::2], items[1::2], strict=True)) if is_map else items

    def _runs(self, left: int) -> Iterator[list[Any]]:
        count = 16
        while left:
            count = min(count, left)
            head = _head(count)
            window = head + self._data[self.at : self.at + _RUN_BYTES]
            size = _first_value_size(window)
            spend((size or _RUN_BYTES) // _VALUE_BYTES)
            if size is not None:
                self.at += size - len(head)
                left -= count
                yield unpack(window[:size])
            elif count == 1:
                left -= 1
                yield [self.large_value()]
            count = _next_count(count, size)


def _first_value_size(data: bytes) -> int | None:
    """Return where the first value ends, or None if it is cut off. msgspec cannot find that out."""
    unpacker = msgpack.Unpacker(read_size=len(data), max_buffer_size=0)
    unpacker.feed(data)
    try:
        unpacker.skip()
    except msgpack.OutOfData:
        return None
    return unpacker.tell()
