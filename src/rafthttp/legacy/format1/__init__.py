"""Format 1: values as msgspec and pydantic write and validate them.

It reads the logs and snapshots of raft-http 0.2. It also writes the answers that the table of
sessions remembers, and a snapshot before the upgrade. Its bytes must stay those of that release.

`rules` and `fields` serve a copy of the state. The other modules are the codec.
"""
