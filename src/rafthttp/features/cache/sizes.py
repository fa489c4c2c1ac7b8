"""Size classes, by which a full cache chooses what to evict under `BY_SIZE`.

Each class has values of up to twice the size of the one before. The fullest class loses its oldest
key, so a flood of values displaces its own kind. Small keys, such as counters, lockouts and
one-time codes, yield only while they take more than three quarters of the limit.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

from rafthttp.features.cache.records import VALUE_AT

TINY_RECORD_MAX: Final = VALUE_AT + 1 + 128
"""The longest record of class 0."""
FIRST_LARGE: Final = 3
"""The classes before it have the *small* keys, with values of up to 512 bytes."""


@dataclass(slots=True)
class SizeClass:
    """The keys of one namespace in a class above 0.

    Attributes:
        keys: in the order of the last write.
        size_bytes: what they count.
        oldest: the same as `Namespace.oldest`, for them.
    """

    keys: dict[str, None] = field(default_factory=dict)
    size_bytes: int = 0
    oldest: dict[str, None] = field(default_factory=dict)


def class_of(record_size: int) -> int:
    """Return the size class of a record."""
    return max((record_size - VALUE_AT - 2) >> 7, 0).bit_length()


def small_share(limit: int) -> int:
    """Return how many bytes of small keys no large value displaces."""
    return limit - limit // 4


def small_bytes(sizes: dict[int, int]) -> int:
    """Return what the small keys count, given the bytes of each class."""
    return sum([sizes.get(one, 0) for one in range(FIRST_LARGE)])


def fullest_first(sizes: dict[int, int], is_large: bool) -> list[int]:
    """Return the large or the small classes, in the order in which they lose keys."""
    found = [(size, one) for one, size in sizes.items() if (one >= FIRST_LARGE) == is_large]
    return [one for _, one in sorted(found, reverse=True)]
