"""Adapters: one module for each kind of web server that serves the endpoint.

Every ASGI server works without an adapter: `http/incoming/asgi.py` serves the endpoint there, and
streams use WebSocket. An adapter is needed for a server that is not ASGI, or to hand over the
socket of a connection, which `Upgrade: raft` needs. To add one:

1. Write `servers/NAME.py`; `aiohttp.py` is an example. For each request to the endpoint's path,
   make a `messages.Request` and pass it to `asgi.PendingResponse`, which calls `Handler.handle`.
   Then send the `Response` with its `wire_headers()`. If there is none, the connection has become a
   stream: `Request.take` handed it over with `TransportStream.adopt`, and the server must leave it
   alone. When the server stops, call `PendingResponse.stop` for each request in progress, and
   close the streams.
2. Add a row to `SERVERS` in `harness/servers/table.py`, and the same row to the table in
   `docs/processes/web-servers.md`. `tests/http/servers/test_servers_table.py` runs each cell of it.

Nothing else has to change. Modules import only the web server they are for.
"""
