"""Pairs of an old and a new program, compared before the new one is active.

A *cell* is one choice each of `changes`, of the `classes` and their roles, of a use, a place and a
caller. `programs` writes its two programs, and `oracle` compares what they answer and store.
"""
