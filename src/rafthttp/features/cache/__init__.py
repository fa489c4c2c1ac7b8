"""Keys that expire. `rafthttp.cache` has the public names."""
