"""Check a duration, whatever the load on the machine."""
