"""The code that only reads, replays or converts the data of earlier releases. It is frozen.

A cluster without such data never loads it. The packages below reach it only through
`state.legacy_loader`. The archives in `tests/archives` check that each old rule stays as it was.
"""
