"""Copies and models of the cache, without a cluster."""
