"""Deprecated: the first release had the client's `CommandError` and `KeyInfo` in this module."""


def __getattr__(name: str) -> object:
    if name.startswith("_"):  # tools look for such names in every module
        raise AttributeError(name)
    from rafthttp.kv.deprecated.client import name_in_commands

    return name_in_commands(name)
