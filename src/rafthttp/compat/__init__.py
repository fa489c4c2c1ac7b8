"""Programs and data of the first release, on today's code.

`public_names` and `cli` load it only when it is used.
"""
