"""A model checker for how clusters are formed, grow, shrink, lose disks and are recovered.

`forming` has the rules of `rafthttp.member.membership.formation` in a world of a few servers,
`recovering` those of `rafthttp recover`, and `restoring` those of a server that was restored from a
backup.

`visit` goes through every order of events, within bounds on lost disks, writes and removals.
Elections, joins and removals are one step each: what happens inside them is Raft's own matter,
which the simulators check.

    python -m harness.formation
"""

from harness.formation.search import BrokenPromiseError, Model, Result, visit

__all__ = ["BrokenPromiseError", "Model", "Result", "visit"]
