"""What the state keeps of queues, and their limits. All of this is part of the stored format."""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import dataclass, field
from typing import Final, Literal, TypeAlias

from msgspec import Struct

from rafthttp.state.values.checksums import PartlyCompared
from rafthttp.state.values.measures import Measure

SINCE: Final = 8
"""The version of `ClusterState` that has queues and broadcasts."""
ENDINGS_SINCE: Final = 11
"""The version that has `operations.Update`, side lanes, reports of dead letters and `UNLIMITED`."""

NAME_LENGTH_MAX: Final = 500
KEY_LENGTH_MAX: Final = 1024
ERROR_LENGTH_MAX: Final = 500
BODY_SIZE_BYTES_MAX: Final = 8 << 20
PRIORITY_MAX: Final = 32767
HELD_MAX: Final = 10_000
"""Messages with one consumer."""
LEASE_SECONDS_MAX: Final = 3600
QUEUES_MAX: Final = 10_000
LABEL_SIZE_BYTES_MAX: Final = 1024

UNLIMITED: Final = (1 << 63) - 1
"""The `length_max` of a sequel that no limit may refuse. Earlier members can read it, too."""

SIZE_BYTES_DEFAULT: Final = 64 << 20
TOTAL_BYTES_DEFAULT: Final = 256 << 20
MESSAGE_COST_BYTES: Final = 400
"""About what Python needs for a message, beside its body and its key."""

DEAD_MAX: Final = 10_000
DEAD_BYTES_MAX: Final = 32 << 20
"""Of the dead letters of all queues. Beyond either, the queue with the most drops its oldest."""

USUAL, SUSPECT, ALONE = LANES = range(3)
"""Before `ENDINGS_SINCE`, a consumer holds only one message that is `SUSPECT`, and none beside one
that must be `ALONE`. From then on, side lanes take the place of these two."""
LANE_BY_LOSSES: Final = (USUAL, USUAL, SUSPECT, SUSPECT, ALONE)
"""Before `ENDINGS_SINCE`, one more loss makes a message a dead letter."""

REPORT_LABEL: Final = b"\0report"

CLAIM_PREFIX: Final = "consumer/"

_NUMBER_BITS: Final = 47

Place: TypeAlias = Literal["held", "waiting", "delayed", "dead"]
Disposition: TypeAlias = Literal["done", "retry", "return", "dead", "reported", "lost"]
"""How a worker ends a delivery.

- "done": the message is removed.
- "retry": an attempt has failed, and the message waits again.
- "return": it waits again, and nothing counts.
- "dead": it is a dead letter.
- "reported": it is a dead letter that needs no report, because its failure is stored.
- "lost": it had begun when an error ended its worker. This counts like the loss of the consumer.
"""


@dataclass(slots=True)
class Message(PartlyCompared):
    """A message that waits, is delayed, is held, or is dead.

    Attributes:
        number: higher for each later message.
        key: merges later messages into it; empty once it was handed out.
        since_ms: when it began to wait or died, by the leader's clock.
        due_ns: when its delay ends, by the log's clock.
        expires_ns: when it is dropped unless it is held; 0 for never.
        times: how often it was handed out.
        attempts: how many of those have ended with "retry" or "dead".
        losses: how many have ended with the loss of its consumer.
        measure: counts in place of a body that a command has written, from `CHECKED_TASKS` on.
            It is a `Measure` as a plain tuple. With a new class here, release 0.6 would report
            a damaged snapshot, and not that it needs an upgrade.
        label: `REPORT_LABEL`, or the one under which it was refused (`refusals`), or empty.
        refused_ns: when it was first refused, by the log's clock; 0 if it was not.
        dead_letter: the number of the message that it reports, or 0.
    """

    number: int
    queue: str
    body: bytes
    priority: int = 0
    key: str = ""
    since_ms: int = 0
    due_ns: int = 0
    expires_ns: int = 0
    times: int = 0
    attempts: int = 0
    losses: int = 0
    error: str = ""
    measure: tuple[int, int] | None = None
    label: bytes = b""
    refused_ns: int = 0
    dead_letter: int = 0

    @property
    def is_report(self) -> bool:
        """Whether it tells a worker of a dead letter, whose body and error it has."""
        return self.label == REPORT_LABEL

    def set_measure(self, measure: Measure | None) -> None:
        """Store the measure of its body."""
        self.measure = None if measure is None else (measure.checksum, measure.size_bytes)

    def uncompared(self) -> tuple[str, ...]:
        """Name the body if it has a measure (`PartlyCompared.uncompared`)."""
        return () if self.measure is None else ("body",)

    @property
    def size_bytes(self) -> int:
        """How much its body counts towards the limits."""
        return len(self.body) if self.measure is None else self.measure[1]

    @property
    def cost(self) -> int:
        """How much it counts towards the limits."""
        return MESSAGE_COST_BYTES + self.size_bytes + len(self.key)

    @property
    def rank(self) -> int:
        """Lower for a message that is handed out earlier; see `number_in`."""
        return (-self.priority << _NUMBER_BITS) + self.number


def number_in(rank: int) -> int:
    """Return the number of the message with a `Message.rank`."""
    return rank & (1 << _NUMBER_BITS) - 1


@dataclass(slots=True)
class Queue:
    """One queue. It exists while it has a message, a dead letter, a consumer or its own limit.

    Attributes:
        waiting: by their numbers, the one that has waited longest first.
        delayed: by their numbers.
        lanes: for each of `LANES`, a heap of ranks. It may have those of expired messages.
        keys: the number of the message with each key.
        idle: the consumers that may have room, the next one first.
        held_max: how many messages all consumers together may hold; 0 for any number.
        size_bytes: of the messages that wait, are delayed or are held.
        size_bytes_max: 0 for the default.
        done: like `failures` and `expired`, a count since the queue exists.
        side_lanes: further heaps of ranks, by the label and the losses of their messages.
        refusals: for each label, the consumers that have refused it, and from when to when.
        drain: the number of a message that must run alone, the consumer that gets nothing else
            for its sake, and since when.
        has_reports: whether a consumer that takes reports has wanted it.
    """

    waiting: dict[int, Message] = field(default_factory=dict)
    delayed: dict[int, Message] = field(default_factory=dict)
    lanes: list[list[int]] = field(default_factory=lambda: [[] for _ in LANES])
    keys: dict[str, int] = field(default_factory=dict)
    idle: OrderedDict[str, None] = field(default_factory=OrderedDict)
    consumers: int = 0
    held: int = 0
    held_max: int = 0
    dead: int = 0
    dead_bytes: int = 0
    size_bytes: int = 0
    size_bytes_max: int = 0
    done: int = 0
    failures: int = 0
    expired: int = 0
    side_lanes: dict[tuple[bytes, int], list[int]] = field(default_factory=dict)
    refusals: dict[bytes, dict[str, tuple[int, int]]] = field(default_factory=dict)
    drain: tuple[int, str, int] | None = None
    has_reports: bool = False

    @property
    def dead_share(self) -> float:
        """How much of the room for all dead letters it takes."""
        return max(self.dead / DEAD_MAX, self.dead_bytes / DEAD_BYTES_MAX)


@dataclass(slots=True)
class Consumer:
    """A consumer. It exists as long as the claim that has its name.

    Attributes:
        fence: of that claim.
        turn: of its latest `Work`.
        queues: those that it wants.
        limit: how many messages it may hold.
        held: by the numbers of their deliveries, which rise.
        last: the number of its latest delivery.
        lane: the highest of the messages that it holds, before `ENDINGS_SINCE`.
        renewed_ns: the time of its latest `Work`, by the log's clock.
        sends_updates: whether it has declared the next three fields; see `operations.Update`.
        concurrency: how many messages it runs at a time; 0 for all that it holds.
        takes_reports: whether it gets the reports of dead letters.
        is_stopping: whether somebody has asked it to stop.
        is_shared: whether it has held several messages at once, since it last held none.
        suspects: the losses of its deliveries that have `suspects.GROUP_LOSSES` or more.
        suspected_ns: when it got the last of those.
        timeouts: the deliveries that have timed out, each with the pause before the next attempt,
            or with None if that was the last.
    """

    fence: int
    turn: int = 0
    queues: list[str] = field(default_factory=list)
    limit: int = 0
    held: dict[int, Message] = field(default_factory=dict)
    last: int = 0
    lane: int = USUAL
    renewed_ns: int = 0
    sends_updates: bool = False
    concurrency: int = 0
    takes_reports: bool = False
    is_stopping: bool = False
    is_shared: bool = False
    suspects: dict[int, int] = field(default_factory=dict)
    suspected_ns: int = 0
    timeouts: dict[int, int | None] = field(default_factory=dict)

    @property
    def slots(self) -> int:
        """How many of its messages can run at a time."""
        return self.concurrency or self.limit

    @property
    def has_room(self) -> bool:
        """Whether it may get another message."""
        return len(self.held) < self.limit and self.lane != ALONE

    @property
    def open_lanes(self) -> range:
        """The lanes from which it may get its next message, before `ENDINGS_SINCE`."""
        if not self.held:
            return LANES
        return range((ALONE, SUSPECT, USUAL)[self.lane])


class Figures(Struct, frozen=True):
    """One queue, for operators.

    Attributes:
        waiting: messages that are due, and that no consumer holds.
        oldest_age: seconds for which the oldest of them has waited.
        failures: deliveries that have failed, or whose consumer was lost.
    """

    name: str
    waiting: int
    delayed: int
    held: int
    dead: int
    consumers: int
    size_bytes: int
    size_bytes_max: int
    oldest_age: float | None
    done: int
    failures: int
    expired: int


class Peeked(Struct, frozen=True):
    """One message, for operators. `body` may be only the beginning of its `size_bytes`."""

    number: int
    state: Place
    priority: int
    attempts: int
    losses: int
    age: float
    error: str
    size_bytes: int
    body: bytes
    is_report: bool = False
