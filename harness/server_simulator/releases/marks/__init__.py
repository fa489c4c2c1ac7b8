"""Simulate releases that rename, remove, retype and migrate, and compare each value with a model.

    from harness.server_simulator.releases.marks import MarkedStep, simulate_marks

    simulate_marks(4711)                                     # the seed chooses the steps
    simulate_marks(4711, [MarkedStep(("retype",), "rolling", "crash", flaw="raises")])

The servers (`hosts`), the operator and the faults are those of `releases`. The `application` is
another shop, whose releases (`programs`) the operator deploys (`steps`, `run`). Clients write and
read all the time, and send some calls only releases later (`shops`). Besides the random faults,
some hit the trial, the activation or a pause (`strikes`). A trial runs in virtual time (`trials`),
and the rest of the protocol is the product's. The `ledger` checks each command, activation and
read.

Some runs also split, convert and move the values of a pydantic model (`bookings`). Nodes and
clients of every release send them, and repeat calls with keys (`guests`), while tasks wait
(`reminders`). The `model` computes each expected value from a caller's request, never from a copy.
"""

from harness.server_simulator.releases.marks.run import simulate_mark_seeds, simulate_marks
from harness.server_simulator.releases.marks.steps import MarkedStep

__all__ = ["MarkedStep", "simulate_mark_seeds", "simulate_marks"]
