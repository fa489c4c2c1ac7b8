"""Tools for testing an application, a state machine or a store.

- `simulate` checks that the replicas of a state machine agree
  (docs/embed/state-machines.md).
- `TestCluster` runs your application as several processes
  (docs/state/testing.md).
- `enqueued` lists the tasks that the commands of a unit test have enqueued.
- `with_entry` chooses the time and version that a command or query sees in a unit test.
- `open_backup` returns the state in a backup, migrated by this release
  (docs/state/shared-state.md).
- `Cluster` runs several consensus servers in one process.
- `rafthttp.testing.stores` has the tests that every store must pass
  (docs/embed/state-machines.md).
"""

from rafthttp.testing.backups import open_backup
from rafthttp.testing.cluster import Cluster, fast_config
from rafthttp.testing.entries import with_entry
from rafthttp.testing.messages import enqueued
from rafthttp.testing.processes import TestCluster
from rafthttp.testing.state_machines import simulate

__all__ = [
    "Cluster",
    "TestCluster",
    "enqueued",
    "fast_config",
    "open_backup",
    "simulate",
    "with_entry",
]
