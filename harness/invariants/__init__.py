"""Raft's properties, checked after every step of a simulated history. Each has its own file.

| file | property | source |
|---|---|---|
| `election_safety` | at most one leader per term | Raft §5.2 |
| `leader_append_only` | a leader's log only grows | §5.3 |
| `log_matching` | equal index and term: equal entry, and equal entry before it | §5.3 |
| `leader_completeness` | a leader's log has every committed entry | §5.4 |
| `state_machine_safety` | all servers apply the same entry at an index | §5.4.3 |
| `durable_commit` | a committed entry is durable on a quorum | §5.3, thesis §10.2.1 |
| `acknowledged` | a reply shows only what is durable | Figure 2 |
| `monotonic` | term, vote, commit index and applied index never go back | Figure 2 |
| `order` | purged <= snapshot <= applied <= committed <= last | §5.3, §7 |
| `configurations` | one change at a time, after a commit in the leader's own term | thesis §4.1 |
| `fresh_reads` | a read sees what was committed when it was requested | §8, thesis §6.4 |
| `fresh_tables` | a host reads only the newest committed values by lease | `core.host_leases` |
| `healed` | without faults, the cluster recovers and has lost no acknowledged command | §5.4.3 |
| `bounded` | a limit on elections and snapshots per second | thesis §9.3 |
| `linearizable` | one order explains everything that the clients saw | §8, thesis §6.3 |
"""

from harness.invariants.checks import Checks
from harness.invariants.error import InvariantError

__all__ = ["Checks", "InvariantError"]
