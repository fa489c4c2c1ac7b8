"""Find the commands whose source writes to a field or an attribute with the mark `Removed`.

No snapshot keeps such a value. `WriteCheck` notices the write only in a part of a large state, so
the start refuses what the source shows.
"""

import ast
from collections.abc import Iterator
from typing import Any, Final

from rafthttp.state.marks.fit import Fit
from rafthttp.state.marks.stale_names import list_owners, list_uses
from rafthttp.state.source.command_code import FoundPiece, last_name
from rafthttp.state.values.annotations.names import FIELDS

_ADDING: Final = frozenset(
    {"append", "appendleft", "extend", "extendleft", "insert", "setdefault", "update"}
)
"""These methods put a value into a container."""


def find_removed_writes(fit: Fit) -> Iterator[str]:
    """Say which commands write to a removed part, and what to edit.

    A program with a lowered `oldest` must go on writing while an earlier version is active. Code
    that is already active beside its mark is not refused either: it must be able to restart.
    """
    machine: Any = fit.definition.machine
    if 0 < machine.oldest < fit.version:
        return
    owners = list_owners(fit)
    active = {(piece.name, piece.checksum) for piece in fit.active.sources}
    for owner, kind in sorted(owners.items()):
        for name in [name for name, marks in fit.marks_of(owner).items() if marks.is_removed]:
            is_pending = name in fit.pending.get(owner, ())
            is_unique = owner != FIELDS and not any(
                name in fit.marks_of(other) and not fit.marks_of(other)[name].is_removed
                for other in owners.keys() - {FIELDS}
            )
            for found in fit.definition.command_source.found:
                forms = {(one.name, one.checksum) for one in (found.piece, found.as_written)}
                is_new = bool(active) and active.isdisjoint(forms)
                if (is_pending or is_new) and _writes(found, kind, name, on_any_object=is_unique):
                    yield from _explain(fit, found, fit.name_part(owner, name))


def _explain(fit: Fit, found: FoundPiece, part: str) -> Iterator[str]:
    """Yield the fault of each command that uses a piece, unless it is removed or trusted."""
    for command in found.piece.commands:
        signature = fit.definition.methods[command].signature
        if not (signature.is_removed or signature.is_trusted):
            where = "" if found.piece.name == command else f" in `{found.piece.name}`"
            yield (
                f"the command {signature.label} writes to {part}{where}, which has the mark"
                " Removed, so the value would be lost: delete that write. If the name belongs to"
                " another object, write @command(trusted=True)"
            )


def _writes(found: FoundPiece, kind: type, name: str, *, on_any_object: bool) -> bool:
    """Return whether a piece gives a part a value, or puts a value into its container."""
    written: set[ast.AST] = set()
    for node in _walk_unguarded(found.syntax):
        match node:
            case ast.keyword() | ast.Attribute(ctx=ast.Store()):
                written.add(node)
            case ast.Subscript(value=container, ctx=ast.Store()):
                written.add(_without_subscripts(container))
            case ast.Call(func=ast.Attribute(value=container, attr=method)) if method in _ADDING:
                written.add(_without_subscripts(container))
    return not written.isdisjoint(list_uses(found, kind, name, on_any_object=on_any_object))


def _walk_unguarded(node: ast.AST) -> Iterator[ast.AST]:
    """Yield the nodes of some code, except in a branch that depends on `self.entry.version`."""
    if isinstance(node, ast.If | ast.IfExp) and any(map(_is_version, ast.walk(node.test))):
        return
    yield node
    for child in ast.iter_child_nodes(node):
        yield from _walk_unguarded(child)


def _is_version(node: ast.AST) -> bool:
    return (
        isinstance(node, ast.Attribute)
        and node.attr == "version"
        and last_name(node.value) == "entry"
    )


def _without_subscripts(node: ast.expr) -> ast.expr:
    """Return `a.b` for `a.b[c][d]`."""
    while isinstance(node, ast.Subscript):
        node = node.value
    return node
