"""Reads and writes the log: its cache, the disk thread, and the state at a start."""
