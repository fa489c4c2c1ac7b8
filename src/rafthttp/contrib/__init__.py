"""Adapters that let other libraries keep their keys in the cache. Each needs its own extra."""
