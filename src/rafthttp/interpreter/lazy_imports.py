"""Carry out lazy imports before their first use. The modules stay loaded until the process ends.

A member does that before it starts, because it would otherwise load a file while it runs. That
would block its event loop, and an installation may have replaced the file since the start. Code
that looks into `sys.modules` does it to see what the program would see.
"""

import sys
from contextlib import suppress
from itertools import accumulate, chain
from typing import Final

_ADAPTERS: Final = {
    "AiohttpEndpoint": "aiohttp.web",
    "UvicornServer": "uvicorn",
    "raft_protocol": "uvicorn",
    "admin_app": "starlette.applications",
}
"""The public names that serve only a program with a certain web framework or server."""


def load_lazy_imports(*module_names: str) -> None:
    """Load the lazy names of those modules that the program has imported, in this order."""
    for module_name in module_names:
        module = sys.modules.get(module_name)
        for name in () if module is None else list(vars(module)):
            if name not in _ADAPTERS or _ADAPTERS[name] in sys.modules:
                with suppress(Exception):  # such as a missing extra; a use of the name raises it
                    getattr(module, name)


def is_waiting(name: str) -> bool:
    """Return whether a lazy import of this program has a dotted name that is no loaded module."""
    return name in sys.lazy_modules and name not in sys.modules


def import_name(name: str) -> None:
    """Import a module, or a name in a module. This raises what the import raises."""
    parent, _, last_name = name.rpartition(".")
    if parent:
        # A plain import of `a.b` would replace a function `b` of the package by the module.
        getattr(__import__(parent, fromlist=[last_name]), last_name)
    else:
        __import__(name)


def load_module_of_class(module_name: str, class_name: str) -> None:
    """Carry out the lazy imports through which this program may name a class, as in an `except`.

    They name its module or packages, or the class, perhaps in a module that only passes it on.
    """
    if module_name in sys.modules:
        return
    names = sorted(name for name in sys.lazy_modules.copy() if name.endswith(f".{class_name}"))
    packages = accumulate(module_name.split("."), lambda package, name: f"{package}.{name}")
    for name in chain(packages, names):
        if module_name not in sys.modules and is_waiting(name):
            with suppress(Exception):  # the program's own use of the name raises it
                import_name(name)
