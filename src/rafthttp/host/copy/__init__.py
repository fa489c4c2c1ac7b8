"""An ASGI worker's copy of the state, and the connection to the member that feeds it."""
