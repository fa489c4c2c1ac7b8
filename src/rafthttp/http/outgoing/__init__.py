"""Requests to the endpoint of another member, from the dial to the answer."""
