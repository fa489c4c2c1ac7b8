"""`EarlierConstructors`: until its activation, a command builds objects as the active release does.

A class whose attribute has the mark `Was` already has the new default, and pydantic validates the
new type. So a command would store other values than on members with the active release, or than at
its first run. Such classes get a switch in their constructor, which only acts inside of `run`.
"""

from __future__ import annotations

import copy
import functools
import inspect
import sys
from collections.abc import Callable
from contextvars import ContextVar
from typing import Annotated, Any, Final, get_origin

import msgspec

from rafthttp.state.marks.earlier_schemas import EarlierPart
from rafthttp.state.marks.fit import Fit
from rafthttp.state.marks.pydantic_switches import RUNNING as RUNNING_MODELS
from rafthttp.state.marks.pydantic_switches import EarlierModels
from rafthttp.state.values.annotations.declared import NO_DEFAULT, is_validated
from rafthttp.state.values.annotations.earlier import earlier_annotation, equal_values
from rafthttp.state.values.annotations.marks import is_mark
from rafthttp.state.values.annotations.types import Class
from rafthttp.state.values.records import is_model

_RUNNING: Final = ContextVar["EarlierConstructors | None"]("rafthttp_constructors", default=None)

_HAS_SWITCH: Final = "_raft_has_switch"
"""This attribute marks the function that has replaced a constructor."""


class EarlierConstructors:
    """The constructors of one program, for the commands of one copy. It is false if none differ.

    Attributes:
        defaults: by class, the earlier defaults of the parameters whose default has changed.
        faults: each names an attribute that no constructor can build as the active release does.
    """

    def __init__(self, fit: Fit) -> None:
        self.defaults: dict[type, dict[str, Any]] = {}
        self.faults: list[str] = []
        parts: dict[type, dict[str, EarlierPart]] = {kind: {} for kind in fit.table.names}
        has_same_version = fit.describe().version == fit.active.version
        for owner, defaults in fit.earlier_defaults.items():
            for name, default in sorted(defaults.items()):
                is_retyped = name in fit.earlier_types.get(owner, ())
                called = owner
                if owner in fit.active.classes:
                    kind = fit.table.classes[owner]
                    called = kind.__name__
                    known = fit.definition.types.classes[kind]
                    annotation = earlier_annotation(known.kind.fields[name].annotation)
                    parts[kind][name] = EarlierPart(annotation, default, is_retyped)
                    self._add_part(kind, known, name, parts[kind][name])
                if has_same_version and not is_retyped:
                    self.faults.append(f"{called}.{name} has another default: raise `version`")
        self._has_parts = any(parts.values())
        self._models = EarlierModels(parts)
        if self._has_parts and _has_pydantic_2():
            self._models.add_switches()

    def __bool__(self) -> bool:
        return self._has_parts

    def run(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """Run a command, and return its result."""
        token = _RUNNING.set(self)
        models_token = RUNNING_MODELS.set(self._models)
        try:
            return function(*arguments)
        finally:
            RUNNING_MODELS.reset(models_token)
            _RUNNING.reset(token)

    def _add_part(self, kind: type, known: Class, name: str, part: EarlierPart) -> None:
        if is_validated(kind):
            if part.is_retyped and _lacks_earlier_limits(kind, name, known.marks[name].was):
                self.faults.append(
                    f"{known.name}.{name} has limits or validators: give its mark those of the"
                    " earlier type, as in Was(Annotated[int, Field(gt=0)]), or an empty Field()"
                )
            return
        present = known.defaults.get(name, NO_DEFAULT)
        if not _is_same(part.default, present) and not issubclass(kind, dict):
            self._add_default(kind, known, name, part.default)

    def _add_default(self, kind: Any, known: Class, name: str, default: Any) -> None:
        method = "__new__" if issubclass(kind, tuple) else "__init__"
        constructor = getattr(kind, method)
        is_python = not issubclass(kind, msgspec.Struct) and inspect.isfunction(constructor)
        if not is_python or name not in inspect.signature(constructor).parameters:
            if _needs_earlier_default(known, name):
                self.faults.append(
                    f"{known.name}.{name} has a new default, which commands must not store"
                    " before the activation: give it no default in this release"
                )
            return
        self.defaults.setdefault(kind, {})[name] = default
        if not getattr(vars(kind).get(method) and constructor, _HAS_SWITCH, False):
            setattr(kind, method, _with_switch(kind, constructor))


def advise_on_constructors(fit: Fit | None) -> str:
    """Return what the error of a copy that differs adds while a `Was` is pending, or nothing."""
    if fit is None or not fit.by_class(fit.earlier_defaults) or not _has_pydantic_2():
        return ""
    return (
        " A mark Was is not active yet, and some uses of pydantic in a command already give the new"
        " type and default: validate_call, the marked type outside of its class, a dataclass that"
        " is defined after the start, and a TypedDict in early versions of pydantic."
    )


def _needs_earlier_default(known: Class, name: str) -> bool:
    """Return False if a mark gives no hint of another default. Release 0.9 has accepted that."""
    was = known.marks[name].was
    assert was is not None, "the part has the mark"
    if was.convert is not None or was.default is not NO_DEFAULT:
        return True
    present = known.defaults.get(name, NO_DEFAULT)
    return not all(_is_same(value, present) for value in equal_values(present, was.earlier_type))


def _is_same(value: Any, other: Any) -> bool:
    return type(value) is type(other) and bool(value == other)


def _has_pydantic_2() -> bool:
    return hasattr(sys.modules.get("pydantic"), "TypeAdapter")


def _lacks_earlier_limits(kind: Any, name: str, was: Any) -> bool:
    """Return whether it is unclear which limits of a validated field the active release has."""
    field = (kind.model_fields if is_model(kind) else kind.__pydantic_fields__).get(name)
    has_limits = field is not None and not all(map(is_mark, field.metadata))
    return has_limits and get_origin(was.earlier_type) is not Annotated


def _with_switch(kind: type, constructor: Callable[..., Any]) -> Callable[..., Any]:
    signature = inspect.signature(constructor)

    @functools.wraps(constructor)
    def construct(*args: Any, **kwargs: Any) -> Any:
        running = _RUNNING.get()
        if running is not None and kind in running.defaults:
            given = signature.bind_partial(*args, **kwargs).arguments
            defaults = running.defaults[kind]
            kwargs |= {
                name: copy.deepcopy(defaults[name]) for name in defaults if name not in given
            }
        return constructor(*args, **kwargs)

    setattr(construct, _HAS_SWITCH, True)
    return construct
