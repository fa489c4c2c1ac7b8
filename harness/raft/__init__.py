"""`Raft` servers in memory, and the entries, snapshots and peers that a test gives them."""
