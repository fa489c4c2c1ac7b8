"""Make one blocking call after the other, as a view does, and print the `Sample` as JSON.

    python -m bench.peers.seat_caller command|query|stale URL SECONDS

It calls the member at URL through a `Client`. With `REDIS_PORT` in the environment, it calls that
Redis through redis-py instead.
"""

from __future__ import annotations

import json
import os
import sys
import time
from collections.abc import Callable
from dataclasses import asdict
from typing import Any

from bench.peers.base import Sample
from bench.peers.seat_state import Seats
from rafthttp import Client

_SEATS = 4096
_WARM_UP_CALLS = 200


def _calls(url: str) -> dict[str, Callable[[str], object]]:
    if "REDIS_PORT" in os.environ:
        from redis import Redis

        port = int(os.environ["REDIS_PORT"])
        redis: Any = Redis(host="127.0.0.1", port=port, decode_responses=True)
        return {
            "command": lambda seat: redis.set(seat, "ann"),
            "query": redis.get,
            "stale": redis.get,
        }
    client = Client([url])
    return {
        "command": lambda seat: client.call(Seats.assign, seat, "ann"),
        "query": lambda seat: client.call(Seats.user_of, seat),
        "stale": lambda seat: client.call_stale(Seats.user_of, seat),
    }


def main(kind: str, url: str, seconds: float) -> Sample:
    """Measure calls of one kind. The queries ask for seats that are taken."""
    calls = _calls(url)
    call, seats = calls[kind], _SEATS if kind == "command" else _WARM_UP_CALLS
    for number in range(_WARM_UP_CALLS):
        calls["command"](str(number))
        call(str(number))
    assert calls["query"]("0") == "ann"
    latencies: list[float] = []
    begin = time.perf_counter()
    while (started := time.perf_counter()) < begin + seconds:
        call(str(len(latencies) % seats))
        latencies.append(time.perf_counter() - started)
    return Sample.of(latencies, time.perf_counter() - begin)


if __name__ == "__main__":
    print(json.dumps(asdict(main(sys.argv[1], sys.argv[2], float(sys.argv[3])))))
