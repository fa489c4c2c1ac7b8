"""Find the commands whose code has changed, although the `version` of their class has not.

Each activation records the functions and constants that the commands use (`Piece`). A command is
edited if one of those has changed or is gone. Further ones are no edit, and neither is what a
rename, a removal or a new argument needs.

This is a good check, and no proof. It sees no library, and nothing without source.
"""

from __future__ import annotations

import ast

from rafthttp.state.marks.comparison import Comparison
from rafthttp.state.source.command_code import Piece
from rafthttp.state.source.new_parameters import list_new_defaults, only_uses_new_parameters
from rafthttp.state.values.annotations.names import owner_of_command


def explain_edit(fit: Comparison, version: int, oldest: int) -> str | None:
    """Return the refusal of a program with an edited command, or None."""
    edits = _Edits(fit).find() if version == fit.active.version else {}
    if not edits:
        return None
    name, piece_name = min(edits.items())
    method = fit.definition.methods[name]
    where = "" if piece_name == name else f" in `{piece_name}`"
    others = f" and of {len(edits) - 1} more" if len(edits) > 1 else ""
    return (
        f"the code of the command {method.label}{others} has changed{where}, but `version` is still"
        f" {version}. If it does the same as before, write `version = {version + 1}` and"
        f" `oldest = {oldest or version}` in {fit.definition.name}. If not, write"
        f" `version = {version + 1}` without `oldest`, and deploy that after"
        " `rafthttp release pause --drain`"
    )


class _Edits:
    """Compares the pieces of a program with the active ones."""

    def __init__(self, fit: Comparison) -> None:
        self._fit = fit
        self._own = fit.definition.command_pieces
        self._removed: set[str] = set()
        self._renamed: set[str] = set()
        """The names that the active release has for what this program calls differently."""
        for owner, names in fit.parts.items():
            marks = fit.marks_of(owner)
            for name, stored_name in names.matched.items():
                if marks[name].is_removed:
                    self._removed.add(names.called[stored_name])
                elif names.called[stored_name] != name:
                    self._renamed.add(names.called[stored_name])

    def find(self) -> dict[str, str]:
        """Return the edited commands, each with the name of a piece that has changed."""
        used = {(name, piece.checksum) for piece in self._own for name in piece.commands}
        known = {name for name, _ in used}  # without those that are removed, or have no source
        return {
            name: piece.name
            for piece in self._fit.active.sources
            for name in piece.commands
            if name in known and (name, piece.checksum) not in used
            if not self._is_needed(piece, name)
        }

    def _is_needed(self, piece: Piece, command: str) -> bool:
        """Return whether a declared change explains that a command no longer has a piece."""
        own = [one for one in self._own if command in one.commands]
        return (
            self._follows_rename(piece, own)
            or self._follows_removal(piece, command)
            or self._takes_new_argument(piece, command)
        )

    def _follows_rename(self, piece: Piece, own: list[Piece]) -> bool:
        # A class or the function of a command needs no mark for another name.
        declared = self._fit.definition.declared_names
        is_renamed = any(name in self._renamed or name not in declared for name in piece.declared)
        return is_renamed and any(one.shape == piece.shape for one in own)

    def _follows_removal(self, piece: Piece, command: str) -> bool:
        """Return whether a piece has used a removed part, or was only called by one that has."""
        if self._removed.intersection(piece.declared):
            return True
        is_deleted = all(one.name != piece.name for one in self._own if command in one.commands)
        return is_deleted and any(
            command in one.commands and self._removed.intersection(one.declared)
            for one in self._fit.active.sources
        )

    def _takes_new_argument(self, piece: Piece, command: str) -> bool:
        """Return whether a function has only changed to pass on or use a command's new argument."""
        fit = self._fit
        owners = fit.parts.keys() & map(owner_of_command, piece.commands)
        if not any(map(fit.added_parts, owners)):
            return False
        functions = [
            (one, syntax)
            for one, syntax in fit.definition.command_syntax
            if isinstance(syntax, ast.FunctionDef)
        ]
        defaults = [
            default
            for one, syntax in functions
            if (owner := owner_of_command(one.name)) in owners
            for default in list_new_defaults(syntax, fit.parts[owner].matched)
        ]
        return any(
            only_uses_new_parameters(piece, syntax, defaults)
            for one, syntax in functions
            if one.name == piece.name and command in one.commands
        )
