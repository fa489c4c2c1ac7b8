"""The base classes of the library's own state, which `features.cluster_state` completes."""
