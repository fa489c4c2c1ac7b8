"""This process's copy of the state: applies commands, takes snapshots, compares copies."""
