"""Leases with which the host of a member reads, and asks nobody. Begin with `rules.py`."""
