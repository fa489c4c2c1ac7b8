"""The messages between the member process and the other processes of its host."""
