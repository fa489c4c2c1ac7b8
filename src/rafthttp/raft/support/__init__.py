"""What all packages share, and is not about Raft: tasks, timeouts, backoff, settings as text."""
