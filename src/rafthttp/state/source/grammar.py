"""The fields of Python's syntax trees that count for a checksum, up to Python 3.15.

A later Python may add a field to any node, with any value in code that does not use it. So only the
fields of this table count. Clusters store the checksums: remove no field, and add one only if it is
left out for all code that an earlier Python can parse.
"""

from __future__ import annotations

from typing import Final

_WITHOUT_FIELDS: Final = """
    Add And BitAnd BitOr BitXor Break Continue Del Div Eq FloorDiv Gt GtE In Invert Is IsNot
    Load LShift Lt LtE MatMult Mod Mult Not NotEq NotIn Or Pass Pow RShift Store Sub UAdd USub
"""

FIELDS: Final[dict[str, tuple[str, ...]]] = {
    **dict.fromkeys(_WITHOUT_FIELDS.split(), ()),
    "alias": ("asname", "name"),
    "AnnAssign": ("annotation", "simple", "target", "value"),
    "arg": ("annotation", "arg"),
    "arguments": (
        "args",
        "defaults",
        "kw_defaults",
        "kwarg",
        "kwonlyargs",
        "posonlyargs",
        "vararg",
    ),
    "Assert": ("msg", "test"),
    "Assign": ("targets", "value"),
    "AsyncFor": ("body", "iter", "orelse", "target"),
    "AsyncFunctionDef": ("args", "body", "decorator_list", "name", "returns", "type_params"),
    "AsyncWith": ("body", "items"),
    "Attribute": ("attr", "ctx", "value"),
    "AugAssign": ("op", "target", "value"),
    "Await": ("value",),
    "BinOp": ("left", "op", "right"),
    "BoolOp": ("op", "values"),
    "Call": ("args", "func", "keywords"),
    "ClassDef": ("bases", "body", "decorator_list", "keywords", "name", "type_params"),
    "Compare": ("comparators", "left", "ops"),
    "comprehension": ("ifs", "is_async", "iter", "target"),
    "Delete": ("targets",),
    "Dict": ("keys", "values"),
    "DictComp": ("generators", "key", "value"),
    "ExceptHandler": ("body", "name", "type"),
    "Expr": ("value",),
    "For": ("body", "iter", "orelse", "target"),
    "FormattedValue": ("conversion", "format_spec", "value"),
    "FunctionDef": ("args", "body", "decorator_list", "name", "returns", "type_params"),
    "GeneratorExp": ("elt", "generators"),
    "Global": ("names",),
    "If": ("body", "orelse", "test"),
    "IfExp": ("body", "orelse", "test"),
    "Import": ("is_lazy", "names"),
    "ImportFrom": ("is_lazy", "level", "module", "names"),
    "Interpolation": ("conversion", "format_spec", "str", "value"),
    "JoinedStr": ("values",),
    "keyword": ("arg", "value"),
    "Lambda": ("args", "body"),
    "List": ("ctx", "elts"),
    "ListComp": ("elt", "generators"),
    "Match": ("cases", "subject"),
    "match_case": ("body", "guard", "pattern"),
    "MatchAs": ("name", "pattern"),
    "MatchClass": ("cls", "kwd_attrs", "kwd_patterns", "patterns"),
    "MatchMapping": ("keys", "patterns", "rest"),
    "MatchOr": ("patterns",),
    "MatchSequence": ("patterns",),
    "MatchSingleton": ("value",),
    "MatchStar": ("name",),
    "MatchValue": ("value",),
    "Module": ("body", "type_ignores"),
    "Name": ("ctx", "id"),
    "NamedExpr": ("target", "value"),
    "Nonlocal": ("names",),
    "ParamSpec": ("default_value", "name"),
    "Raise": ("cause", "exc"),
    "Return": ("value",),
    "Set": ("elts",),
    "SetComp": ("elt", "generators"),
    "Slice": ("lower", "step", "upper"),
    "Starred": ("ctx", "value"),
    "Subscript": ("ctx", "slice", "value"),
    "TemplateStr": ("values",),
    "Try": ("body", "finalbody", "handlers", "orelse"),
    "TryStar": ("body", "finalbody", "handlers", "orelse"),
    "Tuple": ("ctx", "elts"),
    "TypeAlias": ("name", "type_params", "value"),
    "TypeVar": ("bound", "default_value", "name"),
    "TypeVarTuple": ("default_value", "name"),
    "UnaryOp": ("op", "operand"),
    "While": ("body", "orelse", "test"),
    "With": ("body", "items"),
    "withitem": ("context_expr", "optional_vars"),
    "Yield": ("value",),
    "YieldFrom": ("value",),
}
"""The names of the fields by the class of the node, in alphabetical order."""
