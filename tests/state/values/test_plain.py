"""Values as plain values, for display, where format 1 has no form for them."""

from rafthttp.state.values.plain import as_plain
from rafthttp.state.values.table import ClassTable

TABLE = ClassTable({}, {})


class Unknown:
    def __str__(self):
        return "unknown"


def test_keys_stay_hashable_and_other_objects_become_text():
    value = {(1, (2, 3)): Unknown(), Unknown(): (4,)}
    assert as_plain(TABLE, value) == {(1, (2, 3)): "unknown", "unknown": [4]}


def test_a_value_that_contains_itself_still_does():
    value = {"items": []}
    value["items"].append(value)
    plain = as_plain(TABLE, value)
    assert plain is not value
    assert plain["items"][0] is plain
