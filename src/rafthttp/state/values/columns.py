"""Write many values of one class column by column, and read them again. Only snapshots do that.

Commands wait while a snapshot is captured. So the capture only copies references, in loops that are
written in C, and leaves all that cannot change to `pack`, which runs while commands go on.

Columns take the place of a list of trees. They are a map with the count under "#".
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator
from functools import partial
from itertools import chain, compress, islice, repeat
from operator import is_, itemgetter
from sys import getrefcount
from typing import Any, Final

from rafthttp.state.values.library import Value
from rafthttp.state.values.packing import SCALARS, Later
from rafthttp.state.values.reader import Reader
from rafthttp.state.values.records import EXTRA, GIVEN, Record
from rafthttp.state.values.table import Table
from rafthttp.state.values.writer import Writer

ROWS_MIN: Final = 16
"""With fewer values, the columns would cost more than they save."""

_MIXED: Final = ".mixed"
_CLASSES_MAX: Final = 16
"""Values of more classes are not sorted by class, as each class costs a pass over all of them."""


def _references_max(items: list[Any]) -> int:
    return max(map(getrefcount, items))


_PROBE: Final = [object()]
_UNSHARED: Final = _references_max(_PROBE.copy())
"""The reference count of an object that only one container and the writer's list hold. Such an
object cannot be met again, so it needs no number."""


class ColumnWriter(Writer):
    """A `Writer` that uses columns."""

    def __init__(self, table: Table) -> None:
        super().__init__(table)
        self._in_tuples = 0
        """A tuple is written once for each place that has it, so its items may be met again."""

    def take(self, value: Any, left: int) -> Any:
        """Return the tree of a value (`Writer.take`)."""
        tree = super().take(value, left)
        if type(value) is list and type(tree) is dict and "#" in tree:
            return {"": ".list", "v": (), "i": tree}
        return tree

    def has_plain_keys(self, value: dict[Any, Any]) -> bool:
        """Return whether a dictionary is written as a map, which cannot have columns."""
        return len(value) < ROWS_MIN and super().has_plain_keys(value)

    def parts(self, parts: list[Any], left: int) -> Any:
        """Return the trees of the parts of a tuple (`Writer.parts`)."""
        self._in_tuples += 1
        trees = self.many(parts, left)
        self._in_tuples -= 1
        return trees

    def many(self, items: list[Any], left: int) -> Any:
        """Return the trees of several values, or columns (`Writer.many`)."""
        if len(items) < ROWS_MIN:
            return super().many(items, left)
        kinds = set(map(type, items))
        if kinds <= SCALARS:
            return items
        if all(map(self._is_leaf, kinds)):
            return {"": _MIXED, "#": len(items), "v": Later(partial(self._leaves, items))}
        if len(kinds) == 1:
            return self._columns(items, kinds.pop(), left) or super().many(items, left)
        if len(kinds) > _CLASSES_MAX:
            return super().many(items, left)
        types = list(map(type, items))
        numbers = {kind: number for number, kind in enumerate(dict.fromkeys(types))}
        groups = [list(compress(items, map(is_, types, repeat(kind)))) for kind in numbers]
        items.clear()
        return {
            "": _MIXED,
            "#": len(types),
            "k": bytes(map(numbers.__getitem__, types)),
            "i": [self.many(group, left) for group in groups],
        }

    def _is_leaf(self, kind: type) -> bool:
        if kind in SCALARS:
            return True
        if kind in self.table.records or not self.table.has(kind):
            return False
        row = self.table.row(kind)
        return isinstance(row, Value) and row.is_leaf

    def _leaves(self, items: list[Any]) -> Any:
        return Writer(self.table).many(items.copy(), 0)

    def _columns(self, items: list[Any], kind: type, left: int) -> dict[str, Any] | None:
        """Return the columns of values of one class, or None if they have no common form."""
        record = self.table.records.get(kind)
        if kind in self.table.new_parts or not self.table.has(kind) or (record and record.custom):
            return None
        if record is None and issubclass(kind, tuple):
            row = self.table.row(kind)
            assert isinstance(row, Value), "a tuple has no identity"
            rows = items if kind is tuple else list(map(row.parts, items))
            flat = self.parts(list(chain.from_iterable(rows)), self.deeper(left))
            return {"": row.name, "#": len(items), "n": list(map(len, rows)), "i": flat}
        if record is None and kind is not list and kind is not dict:
            return None
        is_numbered = self._in_tuples > 0 or _references_max(items) > _UNSHARED
        if is_numbered and not self._are_new(items):
            return None
        tree: dict[str, Any] = {"#": len(items), "o": is_numbered}
        columns = None if record is None else _attribute_columns(record, items)
        if record is not None and columns is None:
            return None
        if is_numbered:
            self.numbers.update(zip(map(id, items), range(self.count, 1 << 62), strict=False))
            self.count += len(items)
        left = self.deeper(left)
        in_tuples, self._in_tuples = self._in_tuples, 0  # these objects are written only once
        if columns is not None:
            tree[""] = self.table.names[kind]
            tree["c"] = {
                name: Later(partial(_sorted_sets, column))
                if name == GIVEN
                else self.many(column, left)
                for name, column in columns.items()
            }
        else:
            tree[""], tree["n"] = f".{kind.__name__}", list(map(len, items))
            if kind is dict:
                tree["k"] = self.many(list(chain.from_iterable(items)), left)
            flat = list(chain.from_iterable(map(dict.values, items) if kind is dict else items))
            tree["i"] = self.many(flat, left)
        self._in_tuples = in_tuples
        return tree

    def _are_new(self, items: list[Any]) -> bool:
        ids = set(map(id, items))
        return len(ids) == len(items) and self.numbers.keys().isdisjoint(ids)


def _attribute_columns(record: Record, items: list[Any]) -> dict[str, list[Any]] | None:
    """Return a column for each attribute, or None unless all objects have just the fields."""
    columns: dict[str, list[Any]] = {}
    if record.own_dict is not None and not _add_columns(columns, record.own_dict, items):
        return None
    if record.private_names and not _add_columns(columns, record.private, items):
        return None
    try:
        for name, slot in record.slots.items():
            columns[name] = list(map(slot.__get__, items))
    except AttributeError:
        return None
    if columns.keys() != record.fields:
        return None
    if record.given is not None:
        columns[GIVEN] = list(map(tuple, map(record.given.__get__, items)))
    if record.extra is not None:
        columns[EXTRA] = list(map(record.extra.__get__, items))
    return columns


def _add_columns(columns: dict[str, list[Any]], slot: Any, items: list[Any]) -> bool:
    """Add the columns of a dictionary that each object has, if all have the same keys."""
    dicts = list(map(slot.__get__, items))
    names = list(dicts[0])
    if list(chain.from_iterable(dicts)) != names * len(items):
        return False
    for name in names:
        columns[name] = list(map(itemgetter(name), dicts))
    return True


def _sorted_sets(column: list[tuple[str, ...]]) -> list[Any]:
    """Return the sets that differ, sorted, and then the number of each row's set."""
    numbers = {names: number for number, names in enumerate(dict.fromkeys(column))}
    return [list(map(sorted, numbers)), list(map(numbers.__getitem__, column))]


class ColumnReader(Reader):
    """A `Reader` that knows columns."""

    def many(self, trees: Any) -> list[Any]:
        """Return the values of a list of trees, or of columns (`Reader.many`)."""
        if type(trees) is not dict:
            return super().many(trees)
        name, count = trees[""], trees["#"]
        record = self.table.records_by_name.get(name)
        if record is not None:
            return self._records(record, trees)
        if name == _MIXED:
            if "v" in trees:
                return super().many(trees["v"])
            groups = [iter(self.many(group)) for group in trees["i"]]
            return _counted(map(next, map(groups.__getitem__, trees["k"])), count)
        if name not in (".list", ".dict"):
            build = self.table.row_named(name).build
            return [build(*parts) for parts in _split(self.many(trees["i"]), trees["n"])]
        made: list[Any] = [[] if name == ".list" else {} for _ in trees["n"]]
        if trees["o"]:
            self.objects += made
        if name == ".list":
            _run(map(list.extend, made, _split(self.many(trees["i"]), trees["n"])))
            return made
        keys = self.many(trees["k"])
        rows = zip(
            made, _split(keys, trees["n"]), _split(self.many(trees["i"]), trees["n"]), strict=True
        )
        are_plain = SCALARS.issuperset(map(type, keys))
        for container, own_keys, items in rows:
            if are_plain:
                container.update(zip(own_keys, items, strict=True))
            else:
                self.put(container, own_keys, items)
        return made

    def _records(self, record: Record, tree: dict[str, Any]) -> list[Any]:
        made = [record.new() for _ in range(tree["#"])]
        if tree["o"]:
            self.objects += made
        columns = {
            name: list(map(column[0].__getitem__, column[1]))
            if name == GIVEN
            else self.many(column)
            for name, column in tree["c"].items()
        }
        if any(len(column) != len(made) for column in columns.values()):
            raise ValueError("the columns differ in length")
        if columns.keys() == record.fields and record.takes_setattr:
            for name, column in columns.items():
                _run(map(object.__setattr__, made, repeat(name), column))
            return made
        rows = zip(*columns.values(), strict=True) if columns else repeat(())
        for one, row in zip(made, rows, strict=False):
            self.fill(record, one, dict(zip(columns, row, strict=True)))
        return made


def _split(flat: list[Any], sizes: list[int]) -> Iterator[list[Any]]:
    if sum(sizes) != len(flat):
        raise ValueError("a column has the wrong length")
    return map(list, map(islice, repeat(iter(flat)), sizes))


def _counted(values: Iterable[Any], count: int) -> list[Any]:
    found = list(values)
    if len(found) != count:
        raise ValueError("a column has the wrong length")
    return found


def _run(calls: Iterable[Any]) -> None:
    deque(calls, 0)
