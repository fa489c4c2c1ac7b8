"""Find out what a converter would do with a value, without changing that value.

A converter may rely on getting only values that lack the new type. So if it raises here, it merely
was not written for that value.
"""

from __future__ import annotations

import copy
import inspect
from collections.abc import Callable, Iterator
from decimal import Decimal
from enum import Enum
from functools import cached_property
from types import NoneType
from typing import Any, Final, get_type_hints

from rafthttp.state.marks.retyping import Retyping, is_listing
from rafthttp.state.values.annotations.kinds import Kind, LiteralKind
from rafthttp.state.values.annotations.search import flattened
from rafthttp.state.values.annotations.types import Types

_SAMPLES: Final = (7, 7.5, Decimal("7.5"), "7")
"""Each stands for all values of its class, if both types have that class."""


class ConverterProbe:
    """Tries the converter of a type that has a `Retyping.mark`."""

    def __init__(self, retyping: Retyping) -> None:
        self._retyping = retyping
        self._earlier, self._present = retyping.kinds
        self._had_decimals = any(kind.annotation is Decimal for kind in flattened([self._earlier]))

    def would_revalue(self, value: Any) -> bool:
        """Return whether the converter does more to a value than give it another type.

        It does not if the result is equal, has the same text, or is a member with that value.
        """
        try:
            result = self._retyping.convert(copy.deepcopy(value))
            plain = result.value if isinstance(result, Enum) else result
            return bool(plain != value) and str(plain) != str(value)
        except Exception:  # noqa: BLE001 - see above
            return False

    def is_mistaken(self, member: Enum, earlier: type[Enum]) -> bool:
        """Return whether the converter gives another result to the earlier member of this value."""
        namesakes = (self._retyping.as_stored(one) for one in earlier if one.value == member.value)
        return any(self._would_differ(namesake, member) for namesake in namesakes)

    def _would_differ(self, argument: Any, value: Any) -> bool:
        """Return whether the converter gives an argument a result that is unequal to a value."""
        try:
            result = self._retyping.convert(copy.deepcopy(argument))
            return bool(result != self._retyping.as_stored(value))
        except Exception:  # noqa: BLE001 - see above
            return False

    def is_wrongly_skipped(self, value: Any) -> bool:
        """Return whether a value has both types, and the converter would change it."""
        retyping = self._retyping
        if not retyping.is_present(value):
            return False
        is_whole_decimal = type(value) is int and self._had_decimals  # as in `Order(price=5)`
        is_earlier = is_whole_decimal or retyping.has_type(self._earlier, value, is_exact=False)
        return is_earlier and self._would_differ(value, value)

    @cached_property
    def can_skip_wrongly(self) -> bool:
        """Whether the two types alone show that such a value exists."""
        retyping = self._retyping
        samples = [one for one in _SAMPLES if retyping.has_type(self._earlier, one, is_exact=True)]
        listed = [*self._list_values(self._earlier), *self._list_values(self._present)]
        return any(map(self.is_wrongly_skipped, [*listed, *samples]))

    @cached_property
    def has_one_listing(self) -> bool:
        """Whether the earlier type has exactly one `Literal` or enum among its alternatives."""
        return sum(map(is_listing, flattened([self._earlier]))) == 1

    @cached_property
    def maps_each_value(self) -> bool:
        """Whether the earlier type lists its values, and each gets a result of its own.

        Then the converter was written for all of them. `lambda _: "solved"` may rely on a skip.
        """
        alternatives = flattened([self._earlier])
        if not all(is_listing(kind) or kind.annotation is NoneType for kind in alternatives):
            return False
        results: list[Any] = []
        try:
            for value in self._list_values(self._earlier):
                result = self._retyping.convert(value)
                if result in results:
                    return False
                results.append(result)
        except Exception:  # noqa: BLE001 - see above
            return False
        return True

    def _list_values(self, kind: Kind) -> Iterator[Any]:
        """Yield the values of a type's literals and enums as they are stored, without None."""
        for one in filter(is_listing, flattened([kind])):
            values = one.values if isinstance(one, LiteralKind) else one.annotation
            yield from (self._retyping.as_stored(value) for value in values if value is not None)


def find_parameter_type(convert: Callable[[Any], Any]) -> Kind | None:
    """Return the type that a converter declares for its argument, or None if that is not known."""
    if not (inspect.isfunction(convert) or inspect.ismethod(convert)):
        return None
    try:
        name = next(iter(inspect.signature(convert).parameters))
        return Types().add(get_type_hints(convert)[name], name)
    except Exception:  # noqa: BLE001 - it has no annotation, or one that only a checker can read
        return None
