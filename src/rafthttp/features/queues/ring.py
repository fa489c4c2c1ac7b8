"""`Ring`: the last broadcasts that one copy has applied. It is in no snapshot."""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Container
from itertools import takewhile
from typing import Final, TypeAlias

from msgspec import Struct

BROADCASTS_MAX = 10_000
SIZE_BYTES_MAX = 16 << 20
"""How much is kept. Not `Final`, so that tests can lower them."""

ANSWER_BYTES: Final = 2 << 20
"""An answer ends with the message or broadcast that exceeds this."""

Broadcast: TypeAlias = tuple[int, str, bytes]
"""Its log index, its topic and its body."""


class Heard(Struct, array_like=True):
    """The broadcasts behind a log index.

    Attributes:
        until: the index up to which this is complete, apart from what is missing.
        floor: broadcasts of any topic may be missing up to this index.
        dropped: by topic, the index of a missing broadcast behind `floor`.
    """

    until: int
    floor: int
    dropped: dict[str, int]
    broadcasts: list[Broadcast]


class Ring:
    """Keeps the broadcasts behind the log index `floor`.

    Attributes:
        last: the index of the latest one.
    """

    def __init__(self, floor: int) -> None:
        self.last = self._floor = floor
        self._broadcasts: deque[Broadcast] = deque()
        self._size_bytes = 0
        self._dropped: OrderedDict[str, int] = OrderedDict()
        """So a busy topic causes no gap in the others."""

    def add(self, index: int, topic: str, body: bytes) -> None:
        """Keep a broadcast, and drop the oldest ones beyond the limits."""
        self.last = index
        self._broadcasts.append((index, topic, body))
        self._size_bytes += len(body)
        while len(self._broadcasts) > BROADCASTS_MAX or self._size_bytes > SIZE_BYTES_MAX:
            index, topic, body = self._broadcasts.popleft()
            self._size_bytes -= len(body)
            self._dropped[topic] = index
            self._dropped.move_to_end(topic)
            if len(self._dropped) > BROADCASTS_MAX:
                _, self._floor = self._dropped.popitem(last=False)

    def after(self, index: int, topics: Container[str] | None) -> Heard:
        """Return what is behind an index, of some topics or of all."""
        gone = takewhile(lambda one: one[1] > index, reversed(self._dropped.items()))
        dropped = {topic: last for topic, last in gone if topics is None or topic in topics}
        heard, size_bytes = Heard(max(index, self.last), self._floor, dropped, []), 0
        new = list(takewhile(lambda one: one[0] > index, reversed(self._broadcasts)))
        for one in reversed(new):
            if size_bytes > ANSWER_BYTES and one[0] > heard.broadcasts[-1][0]:
                heard.until = heard.broadcasts[-1][0]
                break
            if topics is None or one[1] in topics:
                heard.broadcasts.append(one)
                size_bytes += len(one[1]) + len(one[2])
        return heard
