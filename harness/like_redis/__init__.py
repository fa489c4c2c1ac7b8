"""Compare an adapter with the one for Redis, on a real Redis."""
