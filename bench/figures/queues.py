"""Measure Celery on three members beside Celery on one Redis, and what a hand-out costs.

    python -m bench.figures.queues [--quick]

The members are `rafthttp serve` with disks, and Redis has `appendfsync always`. A worker has the
pool prefork with two processes, and `acks_late`. A task only notes when it begins. The brokers take
turns, and each ratio is from neighbouring rounds:

1. One producer enqueues tasks one by one, while no worker runs.
2. A worker starts, and drains them. The time lasts from the first task to the last.
3. The producer sends a task every 20 ms to the idle worker. The median time until it begins counts.

A hand-out is measured in one process: the entries that add a message and end a delivery.
"""

from __future__ import annotations

import json
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Generator, Iterator
from contextlib import ExitStack, contextmanager, suppress
from itertools import count, product
from pathlib import Path
from typing import Any, Final

from bench.figures.figure import Figure, Line, main, spread, times_line
from bench.peers.base import MissingPeerError
from bench.peers.seats import start_redis
from harness.servers.processes import serve_cluster
from rafthttp import Log, StateMachine
from rafthttp.features.cluster_state import ClusterState
from rafthttp.features.queues import calls
from rafthttp.features.queues.operations import Join, Settlement, Update
from rafthttp.raft.types import LogType
from rafthttp.state.replica.fsm import TypedFSM

_APP: Final = "bench.peers.queue_app"
_WAIT_SECONDS: Final = 120.0
_SAME_MAX: Final = 1.25
"""Costs count as the same up to this ratio."""


class Broker:
    """The producer and the workers of one broker."""

    def __init__(self, stack: ExitStack, runs: Path, variables: dict[str, str]) -> None:
        runs.touch()
        self._runs, self._rounds = runs, count()
        self._variables = {**os.environ, **variables, "QUEUE_RUNS": str(runs), "C_FORCE_ROOT": "1"}
        pipe, command = subprocess.PIPE, [sys.executable, "-m", _APP]
        self._producer = stack.enter_context(
            subprocess.Popen(command, stdin=pipe, stdout=pipe, env=self._variables, text=True)
        )
        stack.callback(self._producer.kill)

    def produce(self, count: int, **options: float) -> dict[str, float]:
        """Enqueue tasks, and return when each was sent."""
        order = {"prefix": f"{next(self._rounds)}-", "count": count, **options}
        assert self._producer.stdin is not None
        assert self._producer.stdout is not None
        print(json.dumps(order), file=self._producer.stdin, flush=True)
        return dict(json.loads(self._producer.stdout.readline()))

    def begun(self, sent: dict[str, float], after: float = 0) -> dict[str, float]:
        """Wait until all these tasks have begun after a time, and return when."""
        ends = time.monotonic() + _WAIT_SECONDS
        while time.monotonic() < ends:
            time.sleep(0.25)
            rows = map(str.split, self._runs.read_text().splitlines())
            found = {text: float(at) for text, at in rows if text in sent and float(at) > after}
            if len(found) == len(sent):
                return found
        raise TimeoutError("some tasks did not begin")

    @contextmanager
    def worker(self) -> Generator[int]:
        """Run a worker, and yield its process group."""
        command = [sys.executable, "-m", "celery", "-q", "-A", _APP, "worker", "-c", "2"]
        command += ["-l", "error", "--without-mingle", "--without-gossip", "--without-heartbeat"]
        nowhere = subprocess.DEVNULL
        with subprocess.Popen(
            command, env=self._variables, stdout=nowhere, stderr=nowhere, process_group=0
        ) as process:
            try:
                yield process.pid
                process.terminate()
                process.wait(_WAIT_SECONDS)
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)

    def round(self, tasks: int) -> tuple[float, float, float]:
        """Return the rates of enqueueing and of draining, and the milliseconds to a beginning."""
        self.produce(20)
        sent = self.produce(tasks)
        with self.worker():
            begun = self.begun(sent)
            single = self.produce(tasks // 20, pause=0.02)
            delays = [at - single[text] for text, at in self.begun(single).items()]
        return _rate(sent), _rate(begun), statistics.median(delays) * 1000

    def after_a_kill_ms(self) -> float:
        """Return the time from the kill of a worker until another has begun its tasks."""
        with self.worker() as victim:
            sent = self.produce(2, seconds=5)
            self.begun(sent)
            with self.worker():
                os.killpg(victim, signal.SIGKILL)
                killed = time.monotonic()
                return (max(self.begun(sent, killed).values()) - killed) * 1000


def _rate(times: dict[str, float]) -> float:
    return (len(times) - 1) / (max(times.values()) - min(times.values()))


def _redis(stack: ExitStack, directory: Path) -> Broker:
    port = start_redis(stack, directory)
    return Broker(stack, directory / "redis.runs", {"QUEUE_BROKER": f"redis://127.0.0.1:{port}"})


def _against_redis(
    ours: dict[str, Broker], redis: Broker, rounds: int, tasks: int
) -> Iterator[Line]:
    brokers = {**ours, "Redis": redis}
    found = [{name: one.round(tasks) for name, one in brokers.items()} for _ in range(rounds)]
    rows = (
        ("one producer enqueues", "a second", 0.35, True),
        ("a worker drains", "a second", 1.5, True),
        ("a task begins after", "ms", 2.0, False),
    )
    for (position, (what, unit, goal, is_rate)), role in product(enumerate(rows), ours):
        own, others = ([one[side][position] for one in found] for side in (role, "Redis"))
        ratios = [one / other for one, other in zip(own, others, strict=True)]
        median = statistics.median(ratios)
        yield Line(
            f"{what}, through the {role}",
            f"{spread(ratios, 'times Redis')}: {spread(own, unit, 4)}, against"
            f" {spread(others, unit, 4)}",
            f"{'>=' if is_rate else '<='} {goal:g} times",
            median >= goal if is_rate else median <= goal,
            {"ratios": ratios},
        )


class HandOuts:
    """A state with messages that wait, or with consumers that do."""

    def __init__(self, waiting: int, consumers: int) -> None:
        self._fsm, self._indexes = TypedFSM(StateMachine, ClusterState), count(1)
        self._apply(self._fsm.activation())
        self._state = self._fsm.cluster
        for number in range(consumers):
            name = f"consumer/{number}"
            self._ask(ClusterState.consume, calls.QueueCall[int](Join(name, "n1", 10.0), int))
            self._work(name, ({"q": 0}, 1), [])
        for _ in range(waiting):
            self._ask(ClusterState.change_queues, calls.put("q", b"body"))

    def _apply(self, entry: bytes) -> Any:
        log = Log(next(self._indexes), 1, LogType.COMMAND, entry, appended_at_ns=1)
        return self._fsm.apply(log)

    def _ask(self, command: Any, call: calls.QueueCall[Any]) -> None:
        method, entry = self._fsm.encode(command, (1, call.data), {})
        call.result(self._fsm.result(method, self._apply(entry)))

    def _work(self, name: str, wish: Any, settled: list[Any]) -> None:
        consumer = self._state.consumers[name]
        work = Update(
            name, consumer.fence, consumer.turn + 1, wish, settled, [], False, 0, True, False
        )
        self._ask(ClusterState.consume, calls.QueueCall[int](work, int))

    def microseconds(self, messages: int) -> float:
        """Return the time for a message, from its addition to the end of its delivery."""
        queue, began = self._state.message_queues["q"], time.perf_counter()
        for _ in range(messages):
            name = next(iter(queue.idle or self._state.consumers))
            self._ask(ClusterState.change_queues, calls.put("q", b"body"))
            ((delivery, message),) = self._state.consumers[name].held.items()
            self._work(name, None, [Settlement(delivery, message.number, "done")])
        seconds = time.perf_counter() - began
        assert queue.done % messages == 0, "each message was handed out"
        return seconds / messages * 1e6


def _hand_out(what: str, few: HandOuts, many: HandOuts, rounds: int) -> Line:
    pairs = [(few.microseconds(2000), many.microseconds(2000)) for _ in range(rounds)]
    ratios = [large / small for small, large in pairs]
    measured = f"{spread(ratios, 'times')} of {spread([small for small, _ in pairs], 'µs')}"
    is_met = statistics.median(ratios) <= _SAME_MAX
    return Line(what, measured, f"<= {_SAME_MAX} times", is_met, {"ratios": ratios})


def measure(quick: bool, directory: Path | None) -> Figure:
    """Run all of it. Without Redis, its rows are left out."""
    rounds, tasks, waiting = (1, 200, 10_000) if quick else (5, 2000, 100_000)
    lines: list[Line] = []
    missing = []
    with tempfile.TemporaryDirectory(dir=directory, prefix="bench-") as name, ExitStack() as stack:
        cluster = stack.enter_context(serve_cluster(Path(name), 3))
        leader, ours = cluster.start_all(), {}
        nodes = sorted(cluster.nodes, key=lambda node: node is not leader)
        for role, order in (("leader", nodes), ("follower", nodes[::-1])):
            url = "rafthttp://" + ",".join(node.address for node in order)
            variables = {"QUEUE_BROKER": url, "RAFTHTTP_SECRET_FILE": str(cluster.secret_file)}
            ours[role] = Broker(stack, Path(name, f"{role}.runs"), variables)
        try:
            lines += _against_redis(ours, _redis(stack, Path(name)), rounds, tasks)
        except MissingPeerError as error:
            missing.append(str(error))
        kills = [ours["follower"].after_a_kill_ms() for _ in range(1 if quick else 3)]
        lines.append(times_line("a killed worker's tasks run again", kills, 15_000))
    what = f"a hand-out with {waiting:,} waiting messages, against 1,000"
    lines.append(_hand_out(what, HandOuts(1000, 1), HandOuts(waiting, 1), 3 * rounds))
    what = "a hand-out with 1,000 consumers, against 10"
    lines.append(_hand_out(what, HandOuts(0, 10), HandOuts(0, 1000), 3 * rounds))
    return Figure("Queues", lines, missing)


if __name__ == "__main__":
    main(measure)
