"""`EarlierConstructors`: until its activation, a command builds objects as the active release does.

A class whose attribute has the mark `Was` already has the new default, and pydantic validates the
new type. So a command would store other values than on members with the active release, or than at
its first run. Such classes get a switch in their constructor, which only acts inside of `run`.
"""

from __future__ import annotations

import copy
import functools
import inspect
from collections.abc import Callable, Iterator, Mapping
from contextvars import ContextVar
from typing import Annotated, Any, Final, get_origin

import msgspec

from rafthttp.state.marks.earlier_schemas import EarlierPart, with_earlier_parts
from rafthttp.state.marks.fit import Fit
from rafthttp.state.values.annotations.declared import NO_DEFAULT, is_validated
from rafthttp.state.values.annotations.marks import earlier_default, is_mark
from rafthttp.state.values.records import is_model

_RUNNING: Final = ContextVar["EarlierConstructors | None"]("rafthttp_constructors", default=None)

_HAS_SWITCH: Final = "_raft_has_switch"
"""This attribute marks the function that has replaced a constructor."""


class EarlierConstructors:
    """The constructors of one program, for the commands of one copy. It is false if none differ.

    Attributes:
        defaults: by class, the earlier defaults of the parameters whose default has changed.
        validators: by class, what pydantic uses in place of its own validator.
        faults: each names an attribute that no constructor can build as the active release does.
    """

    def __init__(self, fit: Fit) -> None:
        self.defaults: dict[type, dict[str, Any]] = {}
        self.validators: dict[type, Any] = {}
        self.faults: list[str] = []
        classes = fit.definition.types.classes
        parts: dict[type, dict[str, EarlierPart]] = {}
        for kind, names in fit.by_class(fit.earlier_types).items():
            known = classes[kind]
            parts[kind] = {}
            for name in sorted(names):
                marks = known.marks[name]
                assert marks.was is not None, "it has its earlier type"
                present = known.defaults.get(name, NO_DEFAULT)
                earlier = earlier_default(marks, present)
                parts[kind][name] = EarlierPart(marks.was.earlier_type, earlier)
                if is_validated(kind) and _lacks_earlier_limits(kind, name, marks.was.earlier_type):
                    self.faults.append(
                        f"{known.name}.{name} has limits or validators: give its mark those of the"
                        " earlier type, as in Was(Annotated[int, Field(gt=0)]), or an empty Field()"
                    )
                is_same = type(earlier) is type(present) and earlier == present
                if not is_same and not is_validated(kind) and not issubclass(kind, dict):
                    self._add_default(kind, known.name, name, earlier)
        for kind in filter(is_validated, classes if parts else ()):
            for one in _with_parametrized(kind):
                self._add_validator(one, parts)

    def __bool__(self) -> bool:
        return bool(self.defaults or self.validators)

    def run(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """Run a command, and return its result."""
        token = _RUNNING.set(self)
        try:
            return function(*arguments)
        finally:
            _RUNNING.reset(token)

    def _add_default(self, kind: Any, class_name: str, name: str, default: Any) -> None:
        method = "__new__" if issubclass(kind, tuple) else "__init__"
        constructor = getattr(kind, method)
        is_python = not issubclass(kind, msgspec.Struct) and inspect.isfunction(constructor)
        if not is_python or name not in inspect.signature(constructor).parameters:
            self.faults.append(
                f"{class_name}.{name} has a default of its new type, which commands must not store"
                " before the activation: give it no default in this release"
            )
            return
        self.defaults.setdefault(kind, {})[name] = default
        if not getattr(vars(kind).get(method) and constructor, _HAS_SWITCH, False):
            setattr(kind, method, _with_switch(kind, constructor))

    def _add_validator(self, kind: Any, parts: Mapping[type, Mapping[str, EarlierPart]]) -> None:
        from pydantic_core import SchemaValidator

        schema = with_earlier_parts(kind.__pydantic_core_schema__, parts)
        if schema is not None:
            if not isinstance(vars(kind).get("__pydantic_validator__"), _ValidatorSwitch):
                kind.__pydantic_validator__ = _ValidatorSwitch(kind)
            self.validators[kind] = functools.cache(lambda: SchemaValidator(schema))


class _ValidatorSwitch:
    """Stands for the validator of a class of pydantic, as those of its plugins do."""

    _own: Any = None  # `copy` looks for attributes before it has set any

    def __init__(self, kind: Any) -> None:
        self._kind = kind
        self._own = kind.__pydantic_validator__

    def __getattr__(self, name: str) -> Any:
        running = _RUNNING.get()
        earlier = None if running is None else running.validators.get(self._kind)
        return getattr(self._own if earlier is None else earlier(), name)


def _lacks_earlier_limits(kind: Any, name: str, earlier_type: Any) -> bool:
    """Return whether it is unclear which limits of a validated field the active release has."""
    field = (kind.model_fields if is_model(kind) else kind.__pydantic_fields__).get(name)
    has_limits = field is not None and not all(map(is_mark, field.metadata))
    return has_limits and get_origin(earlier_type) is not Annotated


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


def _with_parametrized(kind: Any) -> Iterator[type]:
    """Yield a class, and those that pydantic has made of it, such as `Page[int]`."""
    yield kind
    for subclass in kind.__subclasses__():
        if getattr(subclass, "__pydantic_generic_metadata__", {}).get("origin") is kind:
            yield subclass
