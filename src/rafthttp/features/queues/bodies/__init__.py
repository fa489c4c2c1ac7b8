"""Turn the body of a queue's message into text for operators, with its secrets masked.

This package imports no class that a body names, and unpickles nothing.
"""
