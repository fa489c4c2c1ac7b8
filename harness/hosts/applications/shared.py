"""The state and the node of all three applications. The previous release runs this module, too.

Each application has these routes, and answers with JSON:

    POST /call/NAME      calls a command or query of `Ledger`; the body is a list of arguments
    GET  /count          the number of writes, by a linearizable read
    GET  /process        the pid of the worker, and the directory of its `rafthttp`
    POST /block/SECONDS  holds the GIL, and returns the pid of the worker
    POST /hold/SECONDS   holds the lock `one`, notes that in HOLDS_FILE, and returns the fence

With JOB_SECONDS, a job notes the pid of its process in the state at that interval.
"""

import ctypes
import logging
import os
import time

import rafthttp
from rafthttp import Lock, Node, StateMachine, command, query

logging.basicConfig(format="%(asctime)s [%(process)d] %(levelname)s %(name)s: %(message)s")
logging.getLogger("rafthttp").setLevel(logging.INFO)

LOCK_TTL_SECONDS = float(os.environ.get("LOCK_TTL_SECONDS", "2"))
LOCK_WAIT_SECONDS = 2.5 * LOCK_TTL_SECONDS
NOTE_SECONDS = 0.01


class Ledger(StateMachine):
    """A list that shows how often each write was applied, and registers."""

    writes: list[str]
    registers: dict[str, str]
    job_pids: list[int]

    @command
    def write(self, text: str) -> int:
        """Append a text, and return its position."""
        self.writes.append(text)
        return len(self.writes) - 1

    @command
    def put(self, key: str, value: str) -> int:
        """Set a register, and `write` its value."""
        self.registers[key] = value
        self.writes.append(value)
        return len(self.writes) - 1

    @command
    def fill(self, first: int, count: int) -> None:
        """Set so many registers to 100 characters."""
        for number in range(first, first + count):
            self.registers[f"key/{number}"] = f"{number:0100}"

    @command
    def note_run(self, pid: int) -> None:
        """Note a run of the job."""
        self.job_pids.append(pid)

    @query
    def written(self) -> list[str]:
        """Return all texts."""
        return self.writes

    @query
    def count(self) -> int:
        """Return the number of texts."""
        return len(self.writes)

    @query
    def get(self, key: str) -> str | None:
        """Return a register."""
        return self.registers.get(key)

    @query
    def job_runs(self) -> list[int]:
        """Return the pid of each run of the job."""
        return self.job_pids

    @query
    def release(self) -> str:
        """Return a text that a test edits, to see which code answers."""
        return "one"

    # more methods


node = Node(Ledger)

if "JOB_SECONDS" in os.environ:

    @node.job(every=float(os.environ["JOB_SECONDS"]), ttl=LOCK_TTL_SECONDS)
    async def tick(lock: Lock, due: object) -> None:
        """Note which process runs the job."""
        await node.call(Ledger.note_run, os.getpid())


def describe_process() -> dict[str, object]:
    """Return the answer to `/process`."""
    return {"pid": os.getpid(), "package": rafthttp.__path__[0]}


def hold_the_gil(seconds: float) -> int:
    """Block all threads of this process, as a long call into C does. Return its pid."""
    os.write(2, b"a request holds the GIL\n")
    ctypes.PyDLL(None).usleep(int(seconds * 1e6))
    return os.getpid()


def note_holder(lock: Lock) -> None:
    """Note a moment at which this process may take itself for the holder of a lock."""
    now = time.monotonic_ns()  # one clock for all processes of a machine
    if not lock.lost:
        with open(os.environ["HOLDS_FILE"], "ab", buffering=0) as file:
            file.write(f"{now} {lock.fence} {os.getpid()}/{id(lock)}\n".encode())
