"""Test the network between the members, and find out whose fault it is if it fails."""
