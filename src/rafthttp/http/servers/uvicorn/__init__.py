"""The adapter to uvicorn, which lets the endpoint take over a socket."""
