"""Programs and data of earlier releases, on today's code.

The other packages import it only to hand over to it, so it is loaded only when it is used.
"""
