"""Large arguments of many shapes, and the check that a call refuses them without a copy."""

import tracemalloc
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

import pydantic
import pytest

from rafthttp import EntryTooLargeError, Outcome, StateMachine, command

MIB = 1 << 20


@dataclass
class Part:
    """A dataclass inside a model."""

    text: str


class Upload(pydantic.BaseModel):
    """A model as an argument."""

    parts: list[Part]


class Files(StateMachine):
    """Takes large arguments, and keeps none."""

    @command
    def store(self, data: bytes) -> int:
        """Take a scalar, and return its size."""
        return len(data)

    @command
    def store_any(self, value: Any) -> None:
        """Take any value."""

    @command
    def store_upload(self, upload: Upload) -> None:
        """Take a model."""


SHAPES = {
    "bytes": lambda size: (Files.store, bytes(size)),
    "text": lambda size: (Files.store_any, "x" * size),
    "bytearray": lambda size: (Files.store_any, [bytearray(size)]),
    "nested": lambda size: (Files.store_any, {"a": [({1: bytes(size)},)]}),
    "key": lambda size: (Files.store_any, {"x" * size: 1}),
    "repeated": lambda size: (Files.store_any, ["x" * (size // 100)] * 100),
    "model": lambda size: (Files.store_upload, Upload(parts=[Part("x" * size)])),
}
"""Each returns a command, and an argument whose encoding has at least the given size."""


@contextmanager
def refused_without_a_copy(size_bytes_max):
    """Expect a definite error that names the limit, from a block that allocates under 8 MiB."""
    tracemalloc.start()
    try:
        with pytest.raises(EntryTooLargeError, match=f"at most {size_bytes_max} are") as raised:
            yield
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert raised.value.outcome is Outcome.DEFINITE
    assert peak_bytes < 8 * MIB
