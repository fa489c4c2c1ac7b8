"""Simulate whole servers: the real driver, transport and HTTP layer in virtual time.

    from harness.server_simulator import simulate_servers

    simulate_servers(4711)                               # the seed chooses the faults
    simulate_servers(4711, Faults(crash_rate=5), kind="node")

Everything above the event loop is the code that users run: `Raft` or `Node`, the transport, the
handshake, raw and WebSocket streams, forwarded requests, joins, and the threads for disk and state
machine. Below the event loop, the simulator replaces the network, disks, clocks and processes. A
seed always gives the same history, on every machine and under every `PYTHONHASHSEED`.

A run has two phases. In the first, faults happen, and the checks of `harness.invariants` run after
every event of every server. Then all faults end: the cluster must be complete again within a time
limit, and every server must stop without leaving a task behind.

The faults are those of `harness.simulator`, translated to streams and files:

- `drop_chance`: TCP loses no single message. Instead, a connection breaks (a tenth as often) or a
  dial is refused. `reset_rate` also breaks connections, and leaves some half-open for good.
- `crash_rate`: a process dies. A third as often, its machine loses power, and its peers get no
  reset. Of the writes in progress, a random prefix survives.
- `torn_write_chance`: of several writes in progress at a crash, some but not all survive. Each
  survives whole or not at all, as a store's transaction does.
- `eio_rate`, `enospc_rate`: a write fails, and the store refuses all further ones. Half of the
  failed writes are on disk all the same.
- `snapshot_failure_chance`: writing a snapshot fails at its start, midway, or at its end.
- `flip_rate`, `wipe_rate`, `old_copy_rate`, `old_command_rate`: only for a `Node`, because a bare
  `Raft` cannot be readmitted after it lost its disk (ADR 8).

`locks`, `upgrades` and `releases` run applications with a `StateMachine` on the same simulated
servers. `locks` also raises errors in the tasks of its nodes (`task_faults`). `overload` sends
more than slow links or disks carry, `changing_leaders` lets a lock's holder die, and `cache` gives
one server a wrong time of day. `queues` runs tasks and broadcasts, and `local_reads` checks what
hosts read under their leases. In `two_clusters`, clients meet the members of another cluster.
In `bursts`, they send so many calls at once that members carry them out in large batches.
`random_loads` draws clients, their calls, and the speeds of links and disks.
`wrong_settings` starts hosts with missing, misspelt or wrong variables.

Not simulated here: `duplicate_chance`, because TCP delivers nothing twice, and `go_followers`,
`go_crash_rate` and `go_campaigns`, because tests/interop runs real members in Go.
"""

from harness.server_simulator.loop import DeadlockError, LivelockError, VirtualLoop, virtual_loop
from harness.server_simulator.network import VirtualNetwork
from harness.server_simulator.runs import (
    ShrunkRun,
    shrink_server_seed,
    simulate_server_seeds,
    simulate_servers,
)
from harness.simulator.faults import Faults

__all__ = [
    "DeadlockError",
    "Faults",
    "LivelockError",
    "ShrunkRun",
    "VirtualLoop",
    "VirtualNetwork",
    "shrink_server_seed",
    "simulate_server_seeds",
    "simulate_servers",
    "virtual_loop",
]
