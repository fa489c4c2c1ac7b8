"""Format 1 refuses types with sets, whose order differs from process to process."""

from dataclasses import dataclass

import pydantic
import pytest

from rafthttp.state.values.format1.values import check_type


@dataclass
class Record:
    tags: frozenset[str]


class Model(pydantic.BaseModel):
    tags: list[set[str]]


@pytest.mark.parametrize("kind", [set[int], dict[str, frozenset[int]], Record, Model])
def test_a_set_is_found_at_any_depth(kind):
    with pytest.raises(TypeError, match=r"^the field.* is or has a set"):
        check_type(kind, "the field")
