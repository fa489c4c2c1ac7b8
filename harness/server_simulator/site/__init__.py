"""Simulate a whole site: several kinds of work, operations and faults in one run.

    from harness.server_simulator.site import Plan, simulate_site

    simulate_site(4711)                                        # the seed chooses the plan
    simulate_site(4711, Plan(3, ("tasks", "locks"), ("leave", "restore")))

The servers run the shop of `releases`, together with the `Work` of other scenarios (`servers`). An
operator follows a `Plan`, and heals the site after each step (`operator`). The rules of Raft, of
the shop and of each kind of work hold throughout, and these:

| name | rule |
|---|---|
| false alarm | Unless a release gives a reason, no copy is withheld and no start is refused. |
| healed | Once the faults end, the site serves again: by itself, or by the step in its message. |
| members | While a copy is outvoted, no member with a usable copy can leave. |

The work `full stores` lowers the limits of the whole site (`full_cache`, `full_queues`).
The work `batches` adds messages as a Celery group does.
"""

from harness.server_simulator.site.plan import Plan
from harness.server_simulator.site.run import simulate_site, simulate_site_seeds

__all__ = ["Plan", "simulate_site", "simulate_site_seeds"]
