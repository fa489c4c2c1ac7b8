"""Public names that are loaded when they are first used (PEP 562).

`rafthttp`, `rafthttp.raft` and `rafthttp.http` each list their public names in `__init__.pyi`, one
import a line. Type checkers and editors read that list, and so does this module at run time.
Nothing is imported before it is needed: a command that only needs an error class does not load the
consensus server, and a program without HTTP does not load an HTTP library.
"""

from __future__ import annotations

import sys
from functools import wraps
from importlib import import_module

TYPE_CHECKING = False  # importing `typing` costs more than importing this package
if TYPE_CHECKING:
    from typing import Any, TypeVar

    C = TypeVar("C", bound=type)


def load_on_first_use(package_name: str) -> None:
    """Give a package the public names in its `__init__.pyi`.

    Args:
        package_name: the `__name__` of the package whose `__init__.py` calls this.
    """
    package = sys.modules[package_name]
    with open(f"{package.__path__[0]}/__init__.pyi", encoding="utf-8") as stub:
        imports = [line.split() for line in stub if line.startswith("from ")]
    # from MODULE import NAME as NAME
    module_of = {words[-1]: words[1] for words in imports}

    def load(name: str) -> object:
        if name not in module_of:
            raise AttributeError(f"module {package_name!r} has no attribute {name!r}")
        value: object = getattr(import_module(module_of[name]), name)
        setattr(package, name, value)  # the next use does not come here
        return value

    vars(package).update(
        __all__=sorted(module_of), __getattr__=load, __dir__=lambda: sorted(module_of)
    )


def _compat(module: str) -> Any:
    """Load a module of `rafthttp.compat`, which is needed only from now on."""
    return import_module(f"rafthttp.compat.{module}")


def accepts_first_release(cls: C) -> C:
    """Let `Node` take the arguments of the first release, and give it the methods that it had."""
    init, mount = vars(cls)["__init__"], vars(cls)["mount"]

    @wraps(init)
    def init_either_way(self: object, *args: Any, **kwargs: Any) -> None:
        if "fsm" in kwargs:
            _compat("node").init(init, self, *args, **kwargs)
        else:
            init(self, *args, **kwargs)

    @wraps(mount)
    def mount_either_way(self: object, *args: Any, **kwargs: Any) -> Any:
        function = _compat("node").mount if "_first_release" in vars(self) else mount
        return function(self, *args, **kwargs)

    added = {name: _OldAttribute("node", name) for name in ("lifespan", "sessions", "asgi")}
    wrapped = {"__init__": init_either_way, "mount": mount_either_way}
    for name, value in (added | dict(vars(cls)) | wrapped).items():
        if value is not vars(cls).get(name):
            setattr(cls, name, value)
    return cls


class _OldAttribute:
    """An attribute whose value comes from a function of `rafthttp.compat`.

    Unlike `__getattr__`, it does not slow down the other attributes of its class.
    """

    def __init__(self, module: str, function: str) -> None:
        self._module, self._function = module, function

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        if instance is None:
            return self
        return getattr(_compat(self._module), self._function)(instance)
