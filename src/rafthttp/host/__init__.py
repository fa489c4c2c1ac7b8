"""How a process finds, starts and uses the member process of its host."""
