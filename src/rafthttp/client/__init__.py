"""`Client` and `AsyncClient`: commands, queries and features for programs that are no members."""
