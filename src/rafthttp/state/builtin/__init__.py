"""`ClusterState`: the state machine of the library, which has those of all features."""
