"""Measure Django's cache with local reads in a gunicorn worker, against Django's `RedisCache`.

    python -m bench.figures.local_reads [--quick] [--rows ROW ...] [--networks NETWORK ...]

Three hosts run plain Python, and all hold leases. Redis has `appendfsync always`, and the same
worker calls it with hiredis. One call is under way at a time. The two sides take turns, and a ratio
is the median of the rounds' ratios. A whole request passes Django's handler, middleware and a view,
but no HTTP. The side without local reads is a second cluster, which never has a lease.

In the network `relay`, all data between members and to Redis passes a `DelayRelay`, which shares
the processor with them. The round trip is that of a PING to Redis. Each round adjusts the delay,
and then measures the round trip.
"""

from __future__ import annotations

import argparse
import itertools
import socket
import statistics
import tempfile
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from importlib.util import find_spec
from pathlib import Path
from typing import Final, NamedTuple

from bench.figures.figure import Figure, Line, spread
from bench.peers.base import MissingPeerError
from bench.peers.delay_relay import DelayRelay
from bench.peers.seats import start_redis
from bench.peers.session_site import have_leases, mean_us, site, take_leases
from harness.hosts import Host, Hosts

ROUND_TRIP_MS: Final = 0.65
NETWORKS: Final = {"loopback": "same machine", "relay": f"{ROUND_TRIP_MS} ms apart"}
ROLES: Final = ("the leader", "a follower")

_SAMPLE_SECONDS: Final = 0.2
_PINGS: Final = 100


class Row(NamedTuple):
    """One comparison.

    Attributes:
        kind: the call of `session_app`.
        goals: the ratio to reach, by network.
        pause: the seconds before each call, which do not count.
        is_against_redis: otherwise the other side is the cluster without local reads.
    """

    title: str
    kind: str
    goals: Mapping[str, float]
    pause: float = 0.0
    is_against_redis: bool = True


ROWS: Final = {
    "get": Row("`get` of a session", "get", {"loopback": 5, "relay": 25}),
    "paused": Row("`get` after a pause of 3 ms", "get", {"loopback": 3}, pause=0.003),
    "request": Row("a whole request with a session", "request", {"loopback": 1.4, "relay": 4}),
    "mixed": Row("95 % reads and 5 % writes", "mixed", {"loopback": 0.8, "relay": 4}),
    "set": Row("`set` of a session", "set", {}),
    "set-cost": Row(
        "`set`, against a cluster without local reads",
        "set",
        {"loopback": 0.8, "relay": 0.8},
        is_against_redis=False,
    ),
}


@dataclass
class Rounds:
    """The mean time of a call on both sides, for each round.

    Attributes:
        disturbed: the number of rounds at whose end a member had no lease.
    """

    ours_us: list[float] = field(default_factory=list[float])
    other_us: list[float] = field(default_factory=list[float])
    disturbed: int = 0

    def line(self, what: str, goal: float | None) -> Line:
        """Report our rate as a multiple of the other side's."""
        ratios = [other / ours for ours, other in zip(self.ours_us, self.other_us, strict=True)]
        ratio, ours, other = map(statistics.median, (ratios, self.ours_us, self.other_us))
        measured = f"{spread(ratios, 'times')}: {ours:,.1f} µs against {other:,.1f} µs"
        if self.disturbed:
            measured += f"; a lease was missing after {self.disturbed} of the rounds"
        data = {"ratio": ratio, **vars(self)}
        if goal is None:
            return Line(what, measured, data=data)
        return Line(what, measured, f"≥ {goal:g} times", ratio >= goal, data)


def _round_trip_ms(redis_port: int) -> float:
    seconds: list[float] = []
    with socket.create_connection(("127.0.0.1", redis_port), 10) as connection:
        for _ in range(_PINGS):
            began = time.perf_counter()
            connection.sendall(b"PING\r\n")
            answer = connection.recv(64)
            seconds.append(time.perf_counter() - began)
            assert answer == b"+PONG\r\n", answer
    return statistics.median(seconds) * 1e3


def _host(hosts: Hosts, role: str) -> Host:
    leader = hosts.leader()
    return leader if role == "the leader" else hosts.others(leader)[0]


def _add_round(found: Rounds, row: Row, leased: Hosts, ours: Host, other: Host) -> None:
    """Time both sides. They take turns in going first."""
    alias = "redis" if row.is_against_redis else "members"
    sides = [(found.ours_us, ours, "members"), (found.other_us, other, alias)]
    take_leases(leased)
    for times, host, alias in sides[::-1] if len(found.ours_us) % 2 else sides:
        times.append(mean_us(host, row.kind, alias, _SAMPLE_SECONDS, row.pause))
    found.disturbed += not have_leases(leased)


def _measure_in(
    network: str, rows: Sequence[Row], rounds: int, directory: Path | None
) -> tuple[dict[tuple[str, str], Rounds], list[float]]:
    """Return the rounds by title and role, and the round trips in milliseconds."""
    found = {(row.title, role): Rounds() for row in rows for role in ROLES}
    trips_ms: list[float] = []
    with tempfile.TemporaryDirectory(dir=directory, prefix="bench-") as name, ExitStack() as stack:
        port, relay = start_redis(stack, Path(name)), None
        if network == "relay":
            relay = DelayRelay()
            stack.callback(relay.stop)
            port = relay.port_to(port)
        leased = plain = stack.enter_context(
            site(directory, local_reads=True, redis_port=port, relay=relay)
        )
        if not all(row.is_against_redis for row in rows):
            plain = stack.enter_context(site(directory, local_reads=False, relay=relay))
        take_leases(leased)
        for _, role in itertools.product(range(rounds), ROLES):
            if relay:
                relay.calibrate(ROUND_TRIP_MS, lambda: _round_trip_ms(port))
            trips_ms.append(_round_trip_ms(port))
            ours, without = _host(leased, role), _host(plain, role)
            for row in rows:
                other = ours if row.is_against_redis else without
                _add_round(found[row.title, role], row, leased, ours, other)
    return found, trips_ms


def measure(
    quick: bool,
    directory: Path | None,
    rows: Sequence[Row] = tuple(ROWS.values()),
    networks: Sequence[str] = tuple(NETWORKS),
    rounds: int | None = None,
) -> Figure:
    """Measure the rows in one network after the other.

    Raises:
        MissingPeerError: Redis, redis-py or hiredis is not installed.
    """
    if not (find_spec("redis") and find_spec("hiredis")):
        raise MissingPeerError("the package redis[hiredis] is not installed")
    lines: list[Line] = []
    head, trip = "as a multiple of Redis, leader / follower", "the measured round trip"
    columns = [[head, *(row.title for row in rows), trip]]
    for network in networks:
        found, trips_ms = _measure_in(network, rows, rounds or (1 if quick else 7), directory)
        place, cells = NETWORKS[network], []
        lines.append(Line(f"{place}: {trip}", spread(trips_ms, "ms"), data={"values_ms": trips_ms}))
        for row in rows:
            goal = row.goals.get(network)
            pair = [
                found[row.title, role].line(f"{place}, on {role}: {row.title}", goal)
                for role in ROLES
            ]
            lines += pair
            cells.append(" / ".join(f"{line.data['ratio']:.2f}" for line in pair))
        columns.append([place, *cells, f"{statistics.median(trips_ms):.2f} ms"])
    return Figure("Local reads against Redis", lines, table=list(zip(*columns, strict=True)))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--quick", action="store_true", help="one round instead of seven")
    parser.add_argument("--rounds", type=int, help="another number of rounds")
    parser.add_argument("--rows", nargs="+", choices=ROWS, default=list(ROWS))
    parser.add_argument("--networks", nargs="+", choices=NETWORKS, default=list(NETWORKS))
    parser.add_argument("--directory", type=Path, help="where the clusters keep their files")
    given = parser.parse_args()
    chosen = [ROWS[name] for name in given.rows]
    print(measure(given.quick, given.directory, chosen, given.networks, given.rounds).markdown())
