"""The RPCs to and from the other members."""
