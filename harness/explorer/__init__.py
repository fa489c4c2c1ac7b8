"""Explore systematically what can happen to a few consensus cores, in every order.

    python -m harness.explorer --minutes 30            # part of `make soak`

The simulators run long random histories with many faults. The explorer is a model checker for the
real core: it tries short histories exhaustively. Any packet may arrive next or never, any timer may
expire, and any write may be lost.

- `frozen` turns a real `Consensus` into a hashable value, so that equal states are recognised and
  each step is computed once.
- `server` is one server: the core, its log, its disk, and what a driver does with a `Ready`.
- `host` adds the table that a host reads by lease.
- `cluster` combines the servers into the state of a cluster, lists the events that may happen next,
  and checks every step. Its checks of Raft and its disk share no code with the simulators.
- `search` visits the states: all of them, nearest first, or distant ones by random walks. It also
  checks that a cluster recovers from any state.
- `scenarios` defines which servers there are and which events may happen. All events happen at one
  instant, so leases and promises never expire. Only host leases do, by an event.

The explorer needs the interpreted package, because compiled classes do not list their attributes.
"""

from harness.explorer.cluster import ClusterState, Explorer, Scenario
from harness.explorer.scenarios import HEALING, SCENARIOS
from harness.explorer.search import Found, heal, search_all, walk, walk_and_heal, with_leader

__all__ = [
    "HEALING",
    "SCENARIOS",
    "ClusterState",
    "Explorer",
    "Found",
    "Scenario",
    "heal",
    "search_all",
    "walk",
    "walk_and_heal",
    "with_leader",
]
