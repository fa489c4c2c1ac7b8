"""The process of `rafthttp member`: it runs a member process and a command, and ends both."""
