"""Keeps a flood of connections from taking all file descriptors of the process."""
