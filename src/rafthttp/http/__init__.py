"""The HTTP endpoint of a server: streams for Raft, joins and leaves, and forwarded calls.

It is the counterpart of Go's `raft-http`. Of `rafthttp.raft` it uses neither the core, nor the
runtime, nor the stores. `__init__.pyi` lists the public names. Where to find what:

- `outgoing/` sends every request to other members, for `layer.py`.
- `incoming/` answers every request (`Handler.handle`), and `servers/` connects it to web servers.
- `security/` decides who may send requests.
- `streams/` turns a request into a stream, raw or over WebSocket.
- `membership.py` makes the changes that joins and leaves request, on the leader.
"""

from rafthttp.public_names import load_on_first_use

load_on_first_use(__name__)
