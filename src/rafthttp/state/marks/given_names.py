"""Read from the source under which names a call gives values to attributes.

`replace(order, note=text)` gives the name `note`. `Order(**data)` may give any name.
"""

import ast
from collections.abc import Collection, Iterator
from enum import Enum, auto
from typing import Final

from rafthttp.state.source.command_code import last_name

_COPYING: Final = frozenset({"__replace__", "_replace", "evolve", "replace"})
"""These take the attributes of a copy as keywords."""
_PARSING: Final = frozenset(
    {"model_validate", "model_validate_json", "model_validate_strings", "parse_obj", "parse_raw"}
    | {"validate_python", "validate_json", "validate_strings"}
    | {"convert", "decode", "from_dict", "from_json", "structure"}
)
"""These build objects from their first argument."""
_DUMPING: Final = frozenset({"_asdict", "asdict", "model_dump", "model_dump_json"})
_WITHOUT_OBJECTS: Final = frozenset({"dict", "enqueue", "format"})
"""Their keywords reach no attribute."""


class Unwritten(Enum):
    """Names that the source does not spell out.

    Attributes:
        ANY: any at all.
        STORED: any that the state has as data, as in `Order(**self.drafts[id])`.
        DUMPED: those of a dumped object.
    """

    ANY = auto()
    STORED = auto()
    DUMPED = auto()


type GivenName = str | Unwritten


def list_given_names(call: ast.Call, code: ast.AST, own: Collection[str]) -> Iterator[GivenName]:
    """Yield the names that a call gives, apart from the keywords of a constructor.

    Args:
        call: of any function.
        code: has the call.
        own: the application's functions. Their bodies show what they do with their arguments.
    """
    function = last_name(call)
    sources = [] if function in _WITHOUT_OBJECTS else _list_unpacked(call)
    if function in _COPYING:
        yield from list_keywords(call)
    elif function in ("model_copy", "copy"):
        sources += [keyword.value for keyword in call.keywords if keyword.arg == "update"]
    elif function in ("setattr", "__setattr__"):
        sources += call.args[-2:-1]
    elif function in _PARSING and function not in own:
        sources += call.args[:1] or [one.value for one in call.keywords if one.arg != "errors"]
    elif function == "update" and _is_namespace(getattr(call.func, "value", call.func)):
        yield from list_keywords(call)
        sources += call.args
    for source in sources:
        yield from _read(source, code, frozenset())


def _is_namespace(node: ast.expr) -> bool:
    return last_name(node) in ("vars", "__dict__")


def list_keywords(call: ast.Call) -> list[str]:
    """Return the keywords that a call spells out."""
    return [keyword.arg for keyword in call.keywords if keyword.arg]


def _list_unpacked(call: ast.Call) -> list[ast.expr]:
    return [keyword.value for keyword in call.keywords if keyword.arg is None]


def _read(node: ast.AST, code: ast.AST, entered: frozenset[str]) -> Iterator[GivenName]:
    """Yield the name that an expression is, or the keys that it has."""
    parts: list[ast.AST] = []
    match node:
        case ast.Constant(value=text):
            yield str(text)
        case ast.Dict(keys=keys, values=values):
            parts += [key or value for key, value in zip(keys, values, strict=True)]
        case ast.DictComp(key=key):
            parts.append(key)
        case ast.List(elts=items) | ast.Tuple(elts=items):
            parts += items
        case ast.BinOp(op=ast.BitOr()):
            parts += [node.left, node.right]
        case ast.Call() if last_name(node) in _DUMPING:
            yield Unwritten.DUMPED
        case ast.Call(func=ast.Name(id="dict") | ast.Attribute(attr="update")):
            yield from list_keywords(node)
            parts += [*node.args, *_list_unpacked(node)]
        case ast.Call(func=ast.Attribute(value=holder, attr="copy" | "items" | "keys")):
            parts.append(holder)
        case ast.Call(func=ast.Attribute(value=ast.Name(id="self"))):
            yield Unwritten.ANY
        case ast.Subscript(value=holder) | ast.Attribute(value=holder) | ast.Call(func=holder):
            is_stored = Unwritten.STORED in _read(holder, code, entered)
            yield Unwritten.STORED if is_stored else Unwritten.ANY
        case ast.Name(id="self"):
            yield Unwritten.STORED
        case ast.Name(id=name):
            parts += [] if name in entered else _list_origins(name, code)
            entered |= {name}
        case _:
            yield Unwritten.ANY
    for part in parts:
        yield from _read(part, code, entered)


def _list_origins(name: str, code: ast.AST) -> list[ast.AST]:
    """Return all that a variable gets keys from. Its other bindings stand for any name."""
    origins: list[ast.AST] = []
    understood: set[ast.AST] = set()
    bindings: list[ast.AST] = []
    for node in ast.walk(code):
        match node:
            case (
                ast.Assign(targets=[ast.Name() as target], value=origin)
                | ast.AugAssign(target=ast.Name() as target, value=origin)
                | ast.For(target=ast.Tuple([ast.Name() as target, _]) | target, iter=origin)
                | ast.comprehension(
                    target=ast.Tuple([ast.Name() as target, _]) | target, iter=origin
                )
            ) if last_name(target) == name:
                origins.append(origin)
                understood.add(target)
            case (
                ast.Subscript(value=ast.Name(id=holder), slice=key, ctx=ast.Store())
                | ast.Call(func=ast.Attribute(ast.Name(id=holder), "setdefault"), args=[key, *_])
            ) if holder == name:
                origins.append(key)
            case ast.Call(func=ast.Attribute(ast.Name(id=holder), "update")) if holder == name:
                origins.append(node)
            case ast.arguments(kwarg=ast.arg() as forwarded):  # its callers give the names
                understood.add(forwarded)
            case ast.arg(arg=bound) | ast.Name(id=bound, ctx=ast.Store()) if bound == name:
                bindings.append(node)
    is_known = bool(bindings) and understood.issuperset(bindings)
    return origins if is_known else [code]
