"""Find the commands that can fill an attribute whose name they get as data: `Order(**data)`.

A new or renamed attribute changes what such a command does, although its source is the same. No
check of a call could tell: a member with the old program does not know the new name, and a replay
has no caller.
"""

import ast
import inspect
from annotationlib import Format
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Any

from rafthttp.state.marks.comparison import Comparison
from rafthttp.state.marks.given_names import GivenName, Unwritten, list_given_names, list_keywords
from rafthttp.state.marks.stale_names import list_owners
from rafthttp.state.source.command_code import FoundPiece, last_name
from rafthttp.state.values.annotations.declared import list_fields
from rafthttp.state.values.annotations.kinds import Kind
from rafthttp.state.values.annotations.names import FIELDS
from rafthttp.state.values.annotations.nested_kinds import AnyKind, ClassKind, MapKind
from rafthttp.state.values.annotations.recursion import AgainKind
from rafthttp.state.values.resets import resettable


def explain_filling(fit: Comparison, version: int, oldest: int) -> str | None:
    """Return the refusal if a new or renamed attribute changes an active command, or None."""
    for kind, name, effect in chain(_list_added(fit), _list_renamed(fit)):
        filling = FillingCommands(fit, kind)
        for command in filling.find(name):
            is_guarded = version > fit.active.version and filling.reads_version(command)
            is_trusted = fit.definition.methods[command].signature.is_trusted
            if command in fit.active.commands and not (is_guarded or is_trusted):
                return _explain(fit, command, effect, version, oldest)
    return None


def _list_added(fit: Comparison) -> Iterator[tuple[type, str, str]]:
    """Yield the class and name of each new attribute, and what a command that fills it does."""
    table = fit.table
    for kind, names in resettable(table, table.new_parts).items():
        if kind in table.records and table.records[kind].allows_extra:
            continue  # every member keeps the value, as an extra field
        for name in sorted(names.difference(table.removed_parts.get(kind, ()))):
            effect = f"can fill the new {kind.__name__}.{name} from its data"
            yield kind, name, f"{effect}, and the activation would erase that value"


def _list_renamed(fit: Comparison) -> Iterator[tuple[type, str, str]]:
    """Do the same for the earlier name of each renamed attribute, unless that is now its alias."""
    for owner, kind in sorted(list_owners(fit).items()):
        names = fit.parts[owner]
        for name, stored_name in names.matched.items():
            earlier = names.called[stored_name]
            if owner != FIELDS and earlier not in list_keys(kind, name):
                effect = f"can get `{earlier}` in its data"
                yield kind, earlier, f"{effect}, which would no longer fill {kind.__name__}.{name}"


def _explain(fit: Comparison, command: str, effect: str, version: int, oldest: int) -> str:
    raised = max(version, fit.active.version + 1)
    return (
        f"the command {fit.definition.methods[command].label} {effect}. Write `version = {raised}`"
        f" without `oldest` in {fit.definition.name}, and deploy that after `rafthttp release pause"
        f" --drain`. To do without a pause, add `oldest = {oldest or fit.active.version}`, and let"
        f" the command treat that name as before while self.entry.version < {raised}. If its data"
        " never have the name, write @command(trusted=True)"
    )


def list_keys(kind: Any, name: str) -> set[str]:
    """Return the name of an attribute, and its aliases."""
    field = list_fields(kind).get(name)
    return {name, *(() if field is None else field.keys)}


def is_version(node: ast.AST) -> bool:
    """Return whether a node is `self.entry.version`."""
    match node:
        case ast.Attribute(value=holder, attr="version"):
            return last_name(holder) == "entry"
    return False


class FillingCommands:
    """What the commands of a program can do to the objects of one class.

    Attributes:
        reaching: the commands that name the class, or a field or a class that may hold it.
    """

    def __init__(self, fit: Comparison, kind: type) -> None:
        definition = fit.definition
        self._definition = definition
        self._kind = kind
        self._new_parts = fit.table.new_parts
        self._classes = {one: known.kind for one, known in definition.types.classes.items()}
        self._found = fit.command_source.found
        self._functions = {found.piece.name for found in self._found}
        self._forwarding = {found.piece.name for found in self._found if _takes_any_keyword(found)}
        holders = {one.__name__ for one, known in self._classes.items() if self._holds(known)}
        self._other_classes = {one.__name__ for one in self._classes} - holders
        fields = {name for name, field in definition.fields.items() if self._holds(field.kind)}
        self.reaching = {
            command
            for found in self._found
            if not (holders | fields).isdisjoint(found.piece.names)
            for command in found.piece.commands
        }
        self._converting = {
            name
            for known in self._classes.values()
            for name, field in known.fields.items()
            if hasattr(known.kind, "__pydantic_fields__") and self._holds(field)
        }
        """The attributes in which pydantic turns a dictionary into an object of the class."""

    def find(self, name: str) -> list[str]:
        """Return the commands that can give an attribute a value without spelling its name."""
        if issubclass(self._kind, dict):  # any dictionary may become a typed one
            return sorted(self.reaching)
        unwritten = set(Unwritten) - (set() if self._is_dumped(name) else {Unwritten.DUMPED})
        commands: set[str] = set()
        for found in self._found:
            users = self.reaching.intersection(found.piece.commands)
            if users and unwritten.intersection(self.list_names(found, ast.walk(found.syntax))):
                commands |= users
            commands.update(one for one in users if self._lets_pydantic_build(found, one))
        return sorted(commands)

    def list_names(self, found: FoundPiece, nodes: Iterable[ast.AST]) -> Iterator[GivenName]:
        """Yield the names that the calls among some nodes of a piece may give to the class."""
        is_own_method = any(base.__name__ == found.holder for base in self._kind.__mro__)
        constructors = {self._kind.__name__, *(["cls"] if is_own_method else [])}
        for call in (node for node in nodes if isinstance(node, ast.Call)):
            function = last_name(call)
            if function in constructors:
                yield from self._name_positions(call)
            if function in constructors or function in self._forwarding:
                yield from list_keywords(call)
            receiver = last_name(getattr(call.func, "value", call.func))
            sets_other_self = _sets_self(call) and not is_own_method
            if self._other_classes.isdisjoint((function, receiver)) and not sets_other_self:
                yield from list_given_names(call, found.syntax, self._functions)

    def _name_positions(self, call: ast.Call) -> list[GivenName]:
        """Return the parameters that get the positional arguments in a call of the class."""
        if not call.args or issubclass(self._kind, dict):
            return []
        parameters = inspect.signature(self._kind, annotation_format=Format.FORWARDREF).parameters
        names = [name for name, one in parameters.items() if one.kind <= one.POSITIONAL_OR_KEYWORD]
        if any(isinstance(argument, ast.Starred) for argument in call.args):
            return [*names, Unwritten.ANY]
        return [*names[: len(call.args)]]

    def reads_version(self, command: str) -> bool:
        """Return whether the code of a command reads `self.entry.version`."""
        pieces = [found.syntax for found in self._found if command in found.piece.commands]
        return any(is_version(node) for piece in pieces for node in ast.walk(piece))

    def is_unique(self, name: str) -> bool:
        """Return whether no other class has an attribute with this name."""
        return all(
            one is self._kind or name not in known.fields for one, known in self._classes.items()
        )

    def _is_dumped(self, name: str) -> bool:
        """Return whether the dump of another class's object may have an attribute's name.

        If the name is new there, too, no call can have a value for it yet.
        """
        keys = list_keys(self._kind, name)
        records = self._definition.table.records
        return any(record.allows_extra for record in records.values()) or any(
            one is not self._kind and field not in self._new_parts.get(one, ())
            for one, known in self._classes.items()
            for field in known.fields
            if keys & list_keys(one, field)
        )

    def _lets_pydantic_build(self, found: FoundPiece, command: str) -> bool:
        """Return whether a piece may pass a command's plain data as in `Order(lines=data)`."""
        arguments = self._definition.methods[command].arguments
        typed = {name for name, one in arguments.items() if not _has_plain_data(one.kind)}
        if len(typed) == len(arguments):
            return False
        return any(
            last_name(value) not in typed
            and self._kind.__name__ not in map(last_name, ast.walk(value))
            for name, value in _list_named_values(found.syntax)
            if name in self._converting
        )

    def _holds(self, kind: Kind) -> bool:
        """Return whether an annotation leads to the class. `Any` does not."""
        waiting = [kind]
        seen: set[Kind] = set()
        while waiting:
            one = waiting.pop()
            if one in seen:
                continue
            seen.add(one)
            waiting += [one.body] if isinstance(one, AgainKind) else one.parts
            if isinstance(one, ClassKind):
                if one.kind in self._kind.__mro__:
                    return True
                waiting += self._classes.get(one.kind, one).fields.values()
        return False


def _takes_any_keyword(found: FoundPiece) -> bool:
    return isinstance(found.syntax, ast.FunctionDef) and found.syntax.args.kwarg is not None


def _sets_self(call: ast.Call) -> bool:
    return last_name(call).strip("_") == "setattr" and "self" in map(last_name, call.args[:1])


def _has_plain_data(kind: Kind) -> bool:
    is_dictionary = isinstance(kind, ClassKind) and issubclass(kind.kind, dict)
    is_plain = is_dictionary or isinstance(kind, AnyKind | MapKind)
    return is_plain or any(map(_has_plain_data, kind.parts))


def _list_named_values(code: ast.AST) -> Iterator[tuple[object, ast.expr]]:
    """Yield the keywords, the constant keys and the assigned attributes, each with its value."""
    for node in ast.walk(code):
        match node:
            case ast.keyword(arg=name) | ast.Assign(targets=[ast.Attribute(attr=name)]):
                yield name, node.value
            case ast.Dict(keys=keys, values=values):
                yield from zip((getattr(key, "value", None) for key in keys), values, strict=True)
