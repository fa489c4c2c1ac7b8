"""`NewKeys`: finds a new attribute among the keys of the plain data in a call.

A command such as `Order(**data)` fills that attribute without a change of its source. Only the
members with the new program would have the value, and the activation would reset it.
"""

from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final, NamedTuple

import msgspec

from rafthttp.state.encoding.methods import PLAIN, Method
from rafthttp.state.marks.fit import Fit
from rafthttp.state.values.packing import pack, unpack
from rafthttp.state.values.resets import resettable

_UPDATING: Final = frozenset({"__replace__", "evolve", "model_copy", "replace", "setattr"})
"""With these, code can fill an attribute without naming its class."""


class _NewAttribute(NamedTuple):
    """An attribute that is not active yet.

    Attributes:
        label: its name with that of its class.
        keys: its name and its aliases.
        default: as it is encoded.
        builders: code that has none of these names cannot fill it.
    """

    label: str
    keys: set[str]
    default: bytes
    builders: set[str]


class NewKeys:
    """Checks the calls of a program that is not active yet."""

    def __init__(self, fit: Fit) -> None:
        self._definition = fit.definition
        self._attributes = list(_list_new_attributes(fit))
        self._by_command: dict[str, list[_NewAttribute]] = {}

    def find(self, method: Method, arguments: bytes) -> str | None:
        """Return a new attribute for which the encoded arguments of a call have a value."""
        if not self._attributes or not (attributes := self._list_fillable(method)):
            return None
        for data in _walk_plain_data(list(unpack(arguments[len(PLAIN) :]).values())):
            for attribute in attributes:
                if any(
                    pack(data[key]) != attribute.default for key in attribute.keys & data.keys()
                ):
                    return attribute.label
        return None

    def _list_fillable(self, method: Method) -> list[_NewAttribute]:
        """Return the new attributes that a command may fill. Without its source, those are all."""
        if method.name not in self._by_command:
            pieces = [found.piece for found in self._definition.command_source.found]
            used = [piece for piece in pieces if method.name in piece.commands]
            names = {name for piece in used for name in piece.names}
            self._by_command[method.name] = [
                attribute
                for attribute in self._attributes
                if not used or attribute.builders & names
            ]
        return self._by_command[method.name]


def _list_new_attributes(fit: Fit) -> Iterator[_NewAttribute]:
    table = fit.table
    for kind, names in resettable(table, table.new_parts).items():
        if kind in table.records and table.records[kind].allows_extra:
            continue  # every member keeps the value, as an extra field
        search = fit.search_for([kind])
        classes = fit.definition.types.classes
        holders = {holder.__name__ for holder in classes if search.may_hold(classes[holder].kind)}
        for name in sorted(names.difference(table.removed_parts.get(kind, ()))):
            keys = {name, *_list_aliases(kind, name)}
            label = f"{kind.__name__}.{name}"
            yield _NewAttribute(label, keys, table.defaults[kind][name], holders | _UPDATING)


def _list_aliases(kind: Any, name: str) -> list[str]:
    """Return the keys under which msgspec, attrs or pydantic take the value of an attribute."""
    if issubclass(kind, msgspec.Struct):
        return [kind.__struct_encode_fields__[kind.__struct_fields__.index(name)]]
    if hasattr(kind, "__attrs_attrs__"):
        return [field.alias for field in kind.__attrs_attrs__ if field.name == name]
    field = getattr(kind, "__pydantic_fields__", {}).get(name)
    alias = getattr(field, "validation_alias", None)
    paths = [getattr(choice, "path", [choice]) for choice in getattr(alias, "choices", [alias])]
    return [key for path in paths for key in [one for one in path if isinstance(one, str)][-1:]]


def _walk_plain_data(trees: list[Any]) -> Iterator[dict[str, Any]]:
    """Yield each dictionary in encoded values that is no object, even inside a text with JSON."""
    waiting = list(trees)
    while waiting:
        tree = waiting.pop()
        if type(tree) is list:
            waiting += tree
        elif type(tree) is dict:
            waiting += tree.values()
            if "" not in tree:  # that key has the class of an object
                yield tree
        elif type(tree) in (str, bytes) and tree.lstrip()[:1] in ("{", "[", b"{", b"["):
            with suppress(msgspec.DecodeError, ValueError, RecursionError):
                waiting.append(msgspec.json.decode(tree))
