"""`Client` and `AsyncClient`: commands, queries and locks for programs that are no members."""
