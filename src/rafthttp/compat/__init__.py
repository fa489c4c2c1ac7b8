"""Programs and data of the first release, on today's code.

The other packages import it only to hand over to it, so it is loaded only when it is used.
"""
