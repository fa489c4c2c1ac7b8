"""Find the commands whose source writes to a field or an attribute with the mark `Removed`.

No snapshot keeps such a value. The start refuses what the source shows, and `WriteCheck` a write
whose name comes with a call. No check could follow a name that comes from the state, so the start
refuses such a command, too.
"""

import ast
from collections.abc import Iterator
from typing import Any, Final

from rafthttp.interpreter.containers import CHANGING_METHODS
from rafthttp.state.marks.filling_commands import FillingCommands, is_version, list_keys
from rafthttp.state.marks.fit import Fit
from rafthttp.state.marks.given_names import Unwritten
from rafthttp.state.marks.stale_names import list_owners, list_uses
from rafthttp.state.source.command_code import FoundPiece
from rafthttp.state.values.annotations.names import FIELDS

_WRITES: Final = (
    "writes to {}, which has the mark Removed, so the value would be lost: delete that write. If"
    " the name belongs to another object, write @command(trusted=True)"
)
_FILLS: Final = (
    "can fill {}, which has the mark Removed, from stored data, and the value would be lost: pass"
    " each attribute by its name. If those data never have that key, write @command(trusted=True)"
)


def find_removed_writes(fit: Fit) -> Iterator[str]:
    """Say which commands write to a removed part, and what to edit.

    A program with a lowered `oldest` must go on writing while an earlier version is active. Code
    that is already active beside its mark is not refused either: it must be able to restart.
    """
    machine: Any = fit.definition.machine
    if 0 < machine.oldest < fit.version:
        return
    active = {(piece.name, piece.checksum) for piece in fit.active.sources}
    for owner, kind in sorted(list_owners(fit).items()):
        removed = [name for name, marks in fit.marks_of(owner).items() if marks.is_removed]
        filling = FillingCommands(fit, kind) if removed and owner != FIELDS else None
        for name in removed:
            is_pending = name in fit.pending.get(owner, ())
            for found in fit.definition.command_source.found:
                forms = {(one.name, one.checksum) for one in (found.piece, found.as_written)}
                is_new = bool(active) and active.isdisjoint(forms)
                if is_pending or is_new:
                    part = fit.name_part(owner, name)
                    if commands := _list_writers(found, kind, name, filling):
                        yield from _explain(fit, commands, found, part, _WRITES)
                    elif filling is not None:
                        commands = _list_filling_from_state(found, filling)
                        yield from _explain(fit, commands, found, part, _FILLS)


def _explain(
    fit: Fit, commands: list[str], found: FoundPiece, part: str, fault: str
) -> Iterator[str]:
    """Yield the fault of each command that writes in a piece, unless it is removed or trusted."""
    for command in commands:
        signature = fit.definition.methods[command].signature
        if not (signature.is_removed or signature.is_trusted):
            where = "" if found.piece.name == command else f" in `{found.piece.name}`"
            yield f"the command {signature.label} {fault.format(part + where)}"


def _list_filling_from_state(found: FoundPiece, filling: FillingCommands) -> list[str]:
    """Return the commands for which a piece takes the names of attributes from stored data."""
    if Unwritten.STORED not in filling.list_names(found, _walk_unguarded(found.syntax)):
        return []
    return [command for command in found.piece.commands if command in filling.reaching]


def _list_writers(
    found: FoundPiece, kind: type, name: str, filling: FillingCommands | None
) -> list[str]:
    """Return the commands for which a piece writes to a part. For a field, `filling` is None."""
    nodes = list(_walk_unguarded(found.syntax))
    written = set(_list_written(nodes))
    is_unique = filling is not None and filling.is_unique(name)
    if not written.isdisjoint(list_uses(found, kind, name, on_any_object=is_unique)):
        return found.piece.commands
    if filling is None:
        return []
    names = set(filling.list_names(found, nodes))
    if issubclass(kind, dict):
        names.update(str(key.value) for key in written if isinstance(key, ast.Constant))
        if found.piece.parameters is not None:  # a constant may declare the class
            names.update(_list_displayed_keys(nodes, kind))
    elif not written.isdisjoint(list_uses(found, kind, name, on_any_object=True)):
        names.add(name)
    if names.isdisjoint(list_keys(kind, name)):
        return []
    return [command for command in found.piece.commands if command in filling.reaching]


def _list_displayed_keys(nodes: list[ast.AST], kind: Any) -> Iterator[str]:
    """Yield the keys of each `{…}` that has only keys of a typed dictionary."""
    for node in nodes:
        if isinstance(node, ast.Dict):
            keys = {str(key.value) for key in node.keys if isinstance(key, ast.Constant)}
            if keys <= kind.__required_keys__ | kind.__optional_keys__:
                yield from keys


def _list_written(nodes: list[ast.AST]) -> Iterator[ast.AST]:
    """Yield the keywords, attributes and keys that get a value, or whose container changes."""
    for node in nodes:
        match node:
            case ast.keyword() | ast.Attribute(ctx=ast.Store()):
                yield node
            case ast.Subscript(ctx=ast.Store()):
                yield from _list_path(node)
            case ast.Call(func=ast.Attribute(value=holder, attr=name)) if name in CHANGING_METHODS:
                yield from _list_path(holder)


def _walk_unguarded(node: ast.AST) -> Iterator[ast.AST]:
    """Yield the nodes of some code, except in a branch that depends on `self.entry.version`."""
    if isinstance(node, ast.If | ast.IfExp) and any(map(is_version, ast.walk(node.test))):
        return
    yield node
    for child in ast.iter_child_nodes(node):
        yield from _walk_unguarded(child)


def _list_path(node: ast.expr) -> Iterator[ast.expr]:
    """Yield `d`, `c` and `a.b` for `a.b[c][d]`."""
    while isinstance(node, ast.Subscript):
        yield node.slice
        node = node.value
    yield node
