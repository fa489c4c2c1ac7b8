"""What `raft` needs that is not about consensus: tasks, timeouts, backoff, settings as text."""
