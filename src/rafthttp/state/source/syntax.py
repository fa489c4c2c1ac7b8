"""The checksum of a piece of source, which is the same with every supported Python.

Bytecode, tokens, `ast.dump` and `ast.unparse` all differ between Pythons. Clusters store these
checksums, so they must stay the same in later releases, too.
"""

from __future__ import annotations

import ast
import hashlib
from collections.abc import Iterator
from decimal import Decimal
from itertools import groupby
from typing import Any, Final

_SIZE_BYTES: Final = 8


def checksum_of(syntax: ast.AST | list[Any]) -> str:
    """Return a checksum of nodes and texts that ignores layout, comments and docstrings."""
    return hashlib.sha256(" ".join(_spell(syntax)).encode()).digest()[:_SIZE_BYTES].hex()


def _spell(syntax: object) -> Iterator[str]:
    waiting = [syntax]
    for item in waiting:
        if isinstance(item, ast.Constant) and type(item.value) is int:
            yield str(Decimal(item.value))  # Python limits the digits of an `int` as text
        elif isinstance(item, ast.Constant):
            yield ascii(item.value)  # `repr` depends on the version of Unicode
        elif isinstance(item, ast.AST):
            fields = _fields_of(item)
            yield f"{type(item).__name__}({','.join(fields)})"
            waiting += fields.values()
        elif isinstance(item, list):
            kept = [child for child in item if not _is_docstring(child)]
            yield f"[{len(kept)}]"
            waiting += kept
        else:
            yield ascii(item)


def _fields_of(node: ast.AST) -> dict[str, Any]:
    """Return the fields that are in use. Those that a later Python adds are empty in older code."""
    fields = dict(sorted(ast.iter_fields(node)))
    if isinstance(node, ast.JoinedStr):
        fields["values"] = _pieces_of(node)
    elif isinstance(node, ast.FormattedValue) and node.format_spec is not None:
        fields["format_spec"] = _pieces_of(node.format_spec)
    return {name: value for name, value in fields.items() if value not in (None, [])}


def _pieces_of(text: ast.expr) -> list[Any]:
    """Return the texts and expressions of an f-string. Pythons split its texts differently."""
    nodes: list[Any] = text.values if isinstance(text, ast.JoinedStr) else [text]
    pieces: list[Any] = []
    for is_text, run in groupby(nodes, lambda node: isinstance(node, ast.Constant)):
        if not is_text:
            pieces += run
        elif joined := "".join(node.value for node in run):
            pieces.append(joined)
    return pieces


def _is_docstring(node: object) -> bool:
    return isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)
