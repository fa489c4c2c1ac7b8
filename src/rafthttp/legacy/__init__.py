"""The code that only reads, replays or converts the data of earlier releases. It is frozen.

A member loads it only to read such data, or for an upgrade. The packages below reach it only
through `state.legacy_loader`. The archives in `tests/archives` check that no old rule changes.
"""
