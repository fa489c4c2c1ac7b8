"""`Place`: where an annotation stands, which decides what the names in it mean."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple, TypeVar, TypeVarTuple

from rafthttp.state.values.annotations.generics import (
    has_default,
    has_variables,
    namespace_of,
    pair_arguments,
    parameters_of,
    trace_bases,
)


class Argument(NamedTuple):
    """What a type variable stands for.

    Attributes:
        annotation: as it was written. For `*Ts`, it is a tuple type.
        place: where it was written.
        form: what gives it, for people; or nothing if it is simply in the brackets.
    """

    annotation: Any
    place: Place
    form: str = ""

    def is_same(self, other: Argument) -> bool:
        """Return whether two arguments certainly stand for one type."""
        is_equal = self.annotation == other.annotation
        return is_equal and (self.place is other.place or not has_variables(self.annotation))


type Variables = Mapping[Any, Argument]


class Opened(NamedTuple):
    """An alias or a generic class that is being read, and so may be met again in its own parts.

    Attributes:
        origin: the alias or the class.
        variables: its arguments.
        kind: stands for it there.
    """

    origin: Any
    variables: Variables
    kind: Any


@dataclass(frozen=True, slots=True, eq=False)
class Place:
    """Where an annotation stands.

    Attributes:
        in_model: whether pydantic makes the values here. It knows more types than this package.
        is_earlier: whether the type that a `Was` names counts, instead of the declared one.
        variables: what the type variables stand for.
        opened: the aliases, generic classes and type variables around it.
        namespace: has the names that stand in quotes.
        holder: the kind for which `Self` stands, inside a stored class.
        was_unread: whether raft-http 0.13 has not looked here (`unread`).
    """

    in_model: bool = False
    is_earlier: bool = False
    variables: Variables = field(default_factory=dict[Any, Argument])
    opened: tuple[Opened, ...] = ()
    namespace: dict[str, Any] = field(default_factory=dict[str, Any])
    holder: Any = None
    was_unread: bool = False

    def bind(self, generic: Any, args: Sequence[Any] | None, form: str = "") -> Variables:
        """Return what the type variables stand for in a class or an alias that is named here.

        Args:
            generic: the class or the alias.
            args: those in its brackets, or None if it has no brackets.
            form: see `Argument`.
        """
        parameters = parameters_of(generic)
        given = {} if args is None else pair_arguments(parameters, args)
        variables: dict[Any, Argument] = {}
        for variable in parameters:
            if variable in given:
                variables[variable] = self._argument(given[variable], form)
            elif has_default(variable) and not self.count_opened(variable):  # as in `[T = Box]`
                inner = replace(self, namespace=namespace_of(generic))
                inner = inner.in_variable(variable, dict(variables))
                variables[variable] = inner.default_of(variable)
        return variables

    def _argument(self, annotation: Any, form: str) -> Argument:
        if isinstance(annotation, TypeVar | TypeVarTuple) and annotation in self.variables:
            passed_on = self.variables[annotation]
            return passed_on._replace(form=passed_on.form or form)
        return Argument(annotation, self, form)

    def default_of(self, variable: Any) -> Argument:
        """Return the default of a type variable that stands here."""
        default = variable.__default__
        if isinstance(variable, TypeVarTuple):
            default = tuple[default]  # type: ignore[valid-type]
        return Argument(default, self, f"the default of {variable.__name__}")

    def in_base(self, kind: type, owner: type) -> Place:
        """Go from the body of a class to that of an ancestor, which may be generic."""
        place = replace(self, namespace=namespace_of(kind))
        for base, args in trace_bases(kind, owner):
            form = f"an argument of the base class {base.__name__}"
            variables = place.bind(base, args or None, form)
            place = replace(place, variables=variables, namespace=namespace_of(base))
        return place

    def in_variable(self, variable: Any, variables: Variables) -> Place:
        """Return the place of the bound and the default of a type variable."""
        place = self.entered(variable, variables, None)
        if variable.__module__ == "typing":  # it is declared in the brackets of its user
            return place
        return replace(place, namespace=namespace_of(variable))

    def entered(self, origin: Any, variables: Variables, kind: Any) -> Place:
        """Return the place inside an alias or a generic class."""
        opened = (*self.opened, Opened(origin, variables, kind))
        return replace(self, variables=variables, opened=opened)

    def find_opened(self, origin: Any, variables: Variables) -> Any | None:
        """Return the kind of an alias or a class that is around this place with these arguments."""
        for one in self.opened:
            is_alike = one.origin == origin and one.variables.keys() == variables.keys()
            if is_alike and all(variables[key].is_same(one.variables[key]) for key in variables):
                return one.kind
        return None

    def count_opened(self, origin: Any) -> int:
        """Return how often an alias or a class is around this place, with any arguments."""
        return sum(one.origin == origin for one in self.opened)
