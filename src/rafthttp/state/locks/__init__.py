"""How a process takes, renews and gives back a lock. `builtin` has who holds it."""
