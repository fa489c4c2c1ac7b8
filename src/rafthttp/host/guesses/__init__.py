"""Guess what a process is, from the call stack and from private names of other libraries.

None of this runs in a process that was given its role (`role.py`).
"""
