"""The socket and files at which the processes of a host meet, and which processes those are."""
