"""Simulate random releases of an application, and check that none rewrites the past.

    from harness.server_simulator.releases import Step, simulate_releases

    simulate_releases(4711)                                    # the seed chooses the steps
    simulate_releases(4711, [Step(("limit",), "rolling", "crash")])

Three servers run a shop (`shop`). An operator deploys releases of it (`steps`, `run`), while all
servers write and read, crash, take snapshots and lose their connections. A ledger knows the effect
of each command, and checks every answer of every copy (`ledger`). It reads no checksum or verdict
of the product. After each step, all copies must be equal and ready again (`healing`).

The manual states limits to this promise. `ledger.LIMITS` has them, and a run counts its cases.
"""

from harness.server_simulator.releases.ledger import LIMITS
from harness.server_simulator.releases.run import (
    UNDER_A_LIMIT,
    simulate_release_seeds,
    simulate_releases,
)
from harness.server_simulator.releases.steps import Step

__all__ = ["LIMITS", "UNDER_A_LIMIT", "Step", "simulate_release_seeds", "simulate_releases"]
