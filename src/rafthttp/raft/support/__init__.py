"""What all packages share, and is not about Raft: tasks, timeouts, settings as text."""
