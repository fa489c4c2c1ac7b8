"""What the packages above `raft` share: background tasks, threads, forks and local sockets."""
