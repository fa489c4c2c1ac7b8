"""Why a node cannot serve, with the part of it that anybody may read."""

from __future__ import annotations

import re
from typing import Final, NamedTuple

_EARLIER_REASONS: Final = (
    "has stopped, and must be started again",
    "must be started again",
    "runs alone",
    "runs twice",
    "knows no leader",
    "left its cluster",
    "is not a member yet",
    "is not up to date yet",
)
_EARLIER_PERCENT: Final = re.compile(r"has replayed (\d+) % of its log")


class Obstacle(NamedTuple):
    """Why a probe fails.

    Attributes:
        text: The details and what to do, for the log and for trusted callers.
        public_reason: Completes "the node …" for anybody. If empty, the probe words it.
    """

    text: str
    public_reason: str = ""


class ReplayProgress(NamedTuple):
    """How far a member is with its data. Only the percentage is public."""

    text: str
    percent: int | None = None

    def add_percent_to(self, public_reason: str) -> str:
        """Return the reason, with the percentage if it is known."""
        if self.percent is None:
            return public_reason
        return f"{public_reason}: it has replayed {self.percent} % of its log"

    def as_obstacle(self, name: str, reason: str) -> Obstacle:
        """Return an obstacle whose text begins with the node's name and the reason."""
        return Obstacle(f"{name} {reason}: {self.text}", self.add_percent_to(reason))


def parse_earlier_progress(text: str) -> ReplayProgress:
    """Read the progress of a member process up to release 0.7, which writes only a text."""
    found = _EARLIER_PERCENT.search(text)
    return ReplayProgress(text, None if found is None else int(found[1]))


def parse_earlier_obstacle(text: str) -> Obstacle:
    """Read the obstacle of a member process up to release 0.7, which sends only a text."""
    for reason in _EARLIER_REASONS:
        if reason in text:
            return Obstacle(text, parse_earlier_progress(text).add_percent_to(reason))
    return Obstacle(text)
