"""The endpoint: admits the requests of others, and turns them into streams and calls."""
