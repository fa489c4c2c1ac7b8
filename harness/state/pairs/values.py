"""Compare values exactly, and pass them from one program to the next."""

from enum import Enum


def with_types(value):
    """Add the type of a value and of its items, since `Decimal(900)` equals 900."""
    if isinstance(value, dict):
        return dict, [(with_types(key), with_types(item)) for key, item in value.items()]
    if isinstance(value, list | tuple):
        return type(value), list(map(with_types, value))
    return type(value), value


def carry(value, program):
    """Return a value of the release before a program, with that program's earlier enum."""
    if isinstance(value, dict):
        return {carry(key, program): carry(item, program) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return type(value)(carry(item, program) for item in value)
    if isinstance(value, Enum) and hasattr(program, "Earlier"):
        return program.Earlier(value.value)
    return value
