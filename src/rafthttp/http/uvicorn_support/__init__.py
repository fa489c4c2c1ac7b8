"""All code that uses uvicorn's internals. `test_uvicorn_support.py` checks that.

`connection.py` and `server.py` work with uvicorn as it is, and do not import it. The other modules
are the classes behind `raft_protocol()`, which add limits and client certificates.
"""
