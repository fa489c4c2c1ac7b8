"""Read the application's code without running it, for the checks and for the checksums.

`files` keeps the source, `scopes` parses it, and `names` finds the object for a name. `used_code`
follows names through the source, for checksums. `mentions` follows them through compiled code.
"""
