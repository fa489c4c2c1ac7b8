"""The rules of the cache, which every copy follows. `rafthttp.cache` is how programs use it."""
