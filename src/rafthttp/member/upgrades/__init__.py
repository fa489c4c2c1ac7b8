"""Take a cluster with the data of an earlier raft-http to this one, and keep the two apart."""
