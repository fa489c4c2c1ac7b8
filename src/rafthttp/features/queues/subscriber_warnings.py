"""`SubscriberWarnings`: warns of a broadcast that a mark may misread, since no trial sees one."""

from __future__ import annotations

import logging
from collections.abc import Collection
from functools import cache
from typing import Any, Final

from rafthttp.state.encoding.part_places import Place
from rafthttp.state.marks.probing import ConverterProbe
from rafthttp.state.marks.retyping import Retyping
from rafthttp.state.marks.review import DECLARE_BOTH, SKIPPED
from rafthttp.state.values.annotations.marks import Marks

_log: Final = logging.getLogger("rafthttp.node")

_TOO_OLD: Final = (
    "that lacks the type in its mark, and may be from before an earlier change. Deploy its"
    f" publisher, or {DECLARE_BOTH}"
)


class SubscriberWarnings:
    """Looks at the values of one subscriber's type, and warns once of each place."""

    def __init__(self) -> None:
        self._warned: set[Place] = set()
        self._probe = cache(ConverterProbe)

    def check(
        self,
        mismatched: Collection[type],
        place: Place,
        marks: Marks,
        retyping: Retyping,
        values: list[Any],
    ) -> None:
        """Look at the values in a place (`Inspect`). For `mismatched`, see `EnumReading`."""
        if marks.is_removed or place in self._warned:
            return
        for marked, items in retyping.find_marked(values):
            for item in items:
                if cause := self._find_cause(marked, item, mismatched):
                    self._warned.add(place)
                    _log.warning("%s has a value in a broadcast %s", str(place).lstrip("."), cause)
                    return

    def _find_cause(self, marked: Retyping, value: Any, mismatched: Collection[type]) -> str:
        if marked.is_present(value):
            probe = self._probe(marked)
            return SKIPPED if probe.can_skip_wrongly and probe.is_wrongly_skipped(value) else ""
        earlier, _ = marked.kinds
        is_earlier = marked.has_type(earlier, value, is_exact=True)
        return "" if is_earlier and type(value) not in mismatched else _TOO_OLD
