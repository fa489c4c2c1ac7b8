"""Search a command, and the application's code that it names, for clocks and random sources."""

import ast
from collections import deque
from collections.abc import Collection
from types import FunctionType
from typing import Any, Final, NamedTuple

from rafthttp.state.checks.determinism.constructors import BUILDERS, list_hooks, list_passed
from rafthttp.state.checks.determinism.objects import (
    Bound,
    Instance,
    Objects,
    attribute_of,
    class_of,
    unpack,
)
from rafthttp.state.checks.determinism.sources import FOR_TIME, advice_for
from rafthttp.state.checks.determinism.uses import Use, list_uses
from rafthttp.state.checks.functions import Functions
from rafthttp.state.encoding.methods import Method
from rafthttp.state.encoding.varying import OF_DATES
from rafthttp.state.machine import StateMachine
from rafthttp.state.source.names import UNKNOWN, is_class, is_module
from rafthttp.state.values.annotations.declared import list_fields

_UNNAMED_METHODS: Final = ("__call__", "__enter__", "__exit__", "__iter__", "__next__")
"""Code runs these methods of an object without naming them."""
_OF_CONTAINERS: Final = frozenset({*dir(list), *dir(dict), *dir(str), *dir(deque)})


class Cause(NamedTuple):
    """A use of a clock or a random source, and what to write in its place."""

    text: str
    place: str
    advice: str


class _Origin(NamedTuple):
    """The expression that names an object. `kind` and `field` are those of a default factory.

    `assumption` names the attribute that has led here, if its object's class is only assumed.
    """

    text: str
    place: str
    kind: type | None = None
    field: str = ""
    assumption: str = ""

    def describe(self, advice: str) -> Cause:
        if self.assumption:
            advice = f"{advice}. {self.assumption}"
        if self.kind is None:
            return Cause(self.text, self.place, advice)
        name = self.kind.__name__
        if keywords := list_fields(self.kind)[self.field].keywords:
            advice = f"pass {keywords[0]}= to {name}, and {advice}"
        text = f"{self.text} through the default_factory of {name}.{self.field}"
        return Cause(text, self.place, advice)


def find_causes(machine: type[StateMachine], method: Method, functions: Functions) -> list[Cause]:
    """Return the clocks and random sources that a command names, itself or through other code."""
    return _Search(machine, functions).run(method)


class _Search:
    """The search for one command.

    If the source does not show the class of an object, its attribute stands for each method with
    that name: in the classes of the state, and in those whose objects the command has named. If
    none of them has a method such as `now`, that is the method of a `datetime`.
    """

    def __init__(self, machine: type[StateMachine], functions: Functions) -> None:
        self._machine = machine
        self._functions = functions
        self._causes: list[Cause] = []
        self._waiting = deque[tuple[Objects, _Origin]]()
        self._seen: dict[FunctionType, set[type]] = {}
        self._seen_factories: set[tuple[type, str, str]] = set()
        self._classes = list(machine._define().table.names)
        self._attributes: dict[str, _Origin] = {}
        self._calls_on_dates: list[tuple[str, _Origin]] = []
        """Those such as `at.now()`, if the source does not show the class of `at`."""

    def run(self, method: Method) -> list[Cause]:
        self._name(Bound(method.signature.decorated, Instance(self._machine)), _Origin("", ""))
        while self._waiting:
            self._examine(*self._waiting.popleft())
        for name, origin in self._calls_on_dates:
            if not any(_has_method(kind, name) for kind in self._classes):
                self._causes.append(origin.describe(FOR_TIME))
        return self._causes

    def _examine(self, objects: Objects, caller: _Origin) -> None:
        function = objects.function

        def origin_of(text: str, line: int) -> _Origin:
            """In a factory, the cure is at the call of the class."""
            is_in_factory = caller.kind is not None
            place = caller.place if is_in_factory else f"{function.file}:{line}"
            return caller._replace(text=text, place=place)

        for name, default in function.defaults.items():
            self._name(default, origin_of(f"the default of {name}", function.definition.lineno))
        for use in list_uses(objects):
            self._examine_use(use, objects, origin_of(ast.unparse(use.node), use.node.lineno))

    def _examine_use(self, use: Use, objects: Objects, origin: _Origin) -> None:
        call = use.node if isinstance(use.node, ast.Call) else None
        node = use.node if call is None else call.func
        found = objects.find(node)
        if isinstance(node, ast.Attribute):
            holder = objects.find(node.value)
            if call is not None and node.attr in BUILDERS and is_class(holder):
                found = holder
            elif found is UNKNOWN and not _is_namespace(holder):
                self._add_attribute(node.attr, origin)
                if call is not None and node.attr in OF_DATES:
                    self._calls_on_dates.append((node.attr, origin))
        if call is None:
            is_source = advice_for(found, None) is not None  # the attribute has been judged
            if use.role == "value" or not (_is_namespace(found) or is_source):
                self._name(found, origin)
            return
        count = len(call.args) + len(call.keywords)
        if is_class(found) and advice_for(found, count) is None:
            has_factory = any(field.factory for field in list_fields(found).values())
            passed = list_passed(found, call, objects) if has_factory else ()
            self._build(found, passed, origin)
        else:
            self._name(found, origin, count)

    def _name(self, value: Any, origin: _Origin, argument_count: int | None = None) -> None:
        """Judge an object that the code names, and all that the object wraps or holds."""
        for bound in unpack(value):
            member = bound.member
            if advice := advice_for(member, argument_count):
                text = origin.text or f"{getattr(member, '__qualname__', 'a function')}()"
                self._causes.append(origin._replace(text=text).describe(advice))
                return
            if type(member) is FunctionType:
                self._add_function(member, bound.first, origin)
            elif is_class(member):
                self._build(member, (), origin)
            else:
                self._add_object(member, origin)

    def _add_function(self, function: FunctionType, first: Any, origin: _Origin) -> None:
        owners = self._seen.setdefault(function, set())
        # A decorator names its method again, without the class that is known already.
        if class_of(first) in owners or (owners and first is UNKNOWN):
            return
        owners.add(class_of(first))
        for source in self._functions.read_each(function):
            self._waiting.append((Objects(source, first), origin))

    def _build(self, kind: type, passed: Collection[str], origin: _Origin) -> None:
        """Judge what a call of a class runs, with the factories of the fields that it lacks."""
        self._add_object(Instance(kind), origin)
        for hook in list_hooks(kind):
            self._name(hook, origin)
        for name, field in list_fields(kind).items():
            key = (kind, name, origin.place)
            if key not in self._seen_factories and set(field.keywords).isdisjoint(passed):
                self._seen_factories.add(key)
                self._name(field.factory, origin._replace(text="", kind=kind, field=name), 0)

    def _add_object(self, value: Any, origin: _Origin) -> None:
        """Note that an object may get into any variable."""
        kind = class_of(value)
        if kind in self._classes or not self._functions.has_class(kind):
            return
        self._classes.append(kind)
        for name in _UNNAMED_METHODS:
            self._name(attribute_of(value, name), origin)
        for name, named_at in list(self._attributes.items()):
            self._name_method(kind, name, named_at)

    def _add_attribute(self, name: str, origin: _Origin) -> None:
        """Note that the code takes an attribute from an object of an unknown class."""
        if name not in self._attributes:
            self._attributes[name] = origin
            for kind in list(self._classes):
                self._name_method(kind, name, origin)

    def _name_method(self, kind: type, name: str, origin: _Origin) -> None:
        # A query may read the clock, and often has the name of a dictionary's method.
        if _has_method(kind, name) and not (kind is self._machine and name in _OF_CONTAINERS):
            assumption = origin.assumption or (
                f"The check assumes that {origin.text:.200} at {origin.place} is"
                f" {kind.__name__}.{name}, because the source does not show the object's class"
            )
            self._name(attribute_of(Instance(kind), name), origin._replace(assumption=assumption))


def _has_method(kind: type, name: str) -> bool:
    return type(attribute_of(Instance(kind), name)) in (Bound, FunctionType)


def _is_namespace(value: Any) -> bool:
    """Return whether naming a value before a dot names only the attribute after the dot."""
    return is_module(value) or is_class(value) or type(value) is Instance
