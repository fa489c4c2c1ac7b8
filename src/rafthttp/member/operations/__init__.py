"""What a node does for the requests of members, clients and administrators."""
