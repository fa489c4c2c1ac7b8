"""A simulator of the consensus core: simulated servers in which everything can go wrong.

    from harness.simulator import Faults, simulate_core

    simulate_core(4711)                                 # the seed chooses the faults
    simulate_core(4711, Faults(crash_rate=5, drop_chance=0.05))

One seed gives one history, on every machine and with every `PYTHONHASHSEED`. The real core runs on
a simulated network, disk and clock. `Faults` lists what may happen. In the first phase faults are
injected, and the invariants of `harness.invariants` are checked after every step. Then all faults
end. Within a time limit the cluster must elect a leader and agree again, must still have every
acknowledged command, and what the clients saw must be linearizable. A failure is an
`AssertionError` that names the broken property.

`lease_cluster` runs such histories with hosts that read by lease.
"""

from harness.simulator.faults import Faults
from harness.simulator.runs import (
    shrink_seed,
    simulate_core,
    simulate_seeds,
)
from harness.simulator.schedule import EVENTS, Outcome, Schedule, Shrunk, shrink_schedule

__all__ = [
    "EVENTS",
    "Faults",
    "Outcome",
    "Schedule",
    "Shrunk",
    "shrink_schedule",
    "shrink_seed",
    "simulate_core",
    "simulate_seeds",
]
