"""Reads annotations as types, checks values by them, and compares the types of two programs."""
