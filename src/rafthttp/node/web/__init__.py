"""A node in a web application: its ASGI endpoint, lifespan, probes and metrics."""
