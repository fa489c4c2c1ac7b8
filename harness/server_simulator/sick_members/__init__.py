"""Simulate members that answer, but hang, lag or have lost their data.

    from harness.server_simulator.sick_members import simulate_sick_members

    simulate_sick_members(4711)                      # the seed chooses the steps
    simulate_sick_members(4711, ["hang", "lost disk"])

Three or five servers with the default timeouts count commands, on a thread in half of the seeds
(`servers`). Each step (`run`) makes some of them sick, and compares the probes, the overview and
the choice of the leader with what it has done.
"""

from harness.server_simulator.sick_members.run import STEPS, simulate_sick_members

__all__ = ["STEPS", "simulate_sick_members"]
