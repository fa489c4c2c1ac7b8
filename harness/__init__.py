"""The project's own test machinery. It is not part of the installed package.

- `waiting`: wait for a condition; used by all tests.
- `virtual_time`, `idleness`: check a duration, whatever the load on the machine.
- `servers`: start real servers, in the test's event loop or as processes.
- `go_members`: clusters with real hashicorp/raft members in Go.
- `chaos`: real processes under faults, and clients whose history must be linearizable.
- `releases`, `release_clusters`, `release_surface`, `name_surface`: earlier releases, built from
  the git history.
- `cores`, `simulator`, `explorer`: the consensus core alone, without I/O: scripted, under random
  faults, and exhaustively.
- `server_simulator`: whole servers in virtual time.
- `invariants`, `linearizability`: the properties that all of them check.
- `mutants`: plants bugs and checks that the tests find them.
"""
