"""Find out what a converter would do with a value, without changing that value.

A converter may rely on getting only values that lack the new type. So if it raises here, it merely
was not written for that value.
"""

from __future__ import annotations

import copy
import inspect
from collections import deque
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
_UNLISTED: Final = "\0unlisted"
"""No `Literal` or enum has this value, so only a converter's fallback gives it a result."""


class ConverterProbe:
    """Tries the converter of a type that has a `Retyping.mark`."""

    def __init__(self, retyping: Retyping) -> None:
        self._retyping = retyping
        self._earlier, self._present = retyping.kinds
        self._had_decimals = any(kind.annotation is Decimal for kind in flattened([self._earlier]))

    def would_revalue(self, value: Any) -> bool:
        """Return whether the converter does more to a value than give it another type.

        It does not if the result is equal, has the same text, or is a member with that value. Nor
        does it if that holds for each item of another kind of sequence.
        """
        try:
            return not _means_the_same(self._retyping.convert(copy.deepcopy(value)), value)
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
        if value is None and retyping.mark is not None and isinstance(retyping.mark.convert, type):
            return False  # nobody means `convert=str` to give "None"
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

    def has_own_result(self, value: Any) -> bool:
        """Return whether the converter was certainly written for a value that it skips.

        For that, each value of the earlier type needs a result of its own: `lambda _: "solved"` may
        rely on the skip. So may the fallback in `table.get(old, "unknown")`, unless the converter
        also turns another value into the skipped one.
        """
        results = self._listed_results
        if value is None or results is None:
            return False
        return value in results or not self._gets_fallback(value)

    def _gets_fallback(self, value: Any) -> bool:
        try:
            return bool(self._retyping.convert(value) == self._retyping.convert(_UNLISTED))
        except Exception:  # noqa: BLE001 - see above
            return False

    @cached_property
    def _listed_results(self) -> list[Any] | None:
        """The result for each earlier value, if the type lists them and all results differ."""
        alternatives = flattened([self._earlier])
        if not all(is_listing(kind) or kind.annotation is NoneType for kind in alternatives):
            return None
        results: list[Any] = []
        try:
            for value in self._list_values(self._earlier):
                result = self._retyping.convert(value)
                if result in results:
                    return None
                results.append(result)
        except Exception:  # noqa: BLE001 - see above
            return None
        return results

    def _list_values(self, kind: Kind) -> Iterator[Any]:
        """Yield the values of a type's literals and enums as they are stored, without None."""
        for one in filter(is_listing, flattened([kind])):
            values = one.values if isinstance(one, LiteralKind) else one.annotation
            yield from (self._retyping.as_stored(value) for value in values if value is not None)


def _means_the_same(result: Any, argument: Any) -> bool:
    sequences = (list, tuple, deque)
    if isinstance(result, sequences) and isinstance(argument, sequences):
        return len(result) == len(argument) and all(map(_means_the_same, result, argument))
    plain = result.value if isinstance(result, Enum) else result
    return bool(plain == argument) or str(plain) == str(argument)


def find_parameter_type(convert: Callable[[Any], Any]) -> Kind | None:
    """Return the type that a converter declares for its argument, or None if that is not known."""
    if not (inspect.isfunction(convert) or inspect.ismethod(convert)):
        return None
    try:
        name = next(iter(inspect.signature(convert).parameters))
        return Types().add(get_type_hints(convert)[name], name)
    except Exception:  # noqa: BLE001 - it has no annotation, or one that only a checker can read
        return None
