"""Print what the use of the package changes in a process that has other libraries loaded.

Run it as a script in an empty directory. It prints, for each step, what differs from the time
before the package was imported. It imports nothing of `harness`, which would import the package.
"""

import asyncio
import atexit
import gc
import importlib
import json
import logging
import os
import signal
import sys
import threading
import warnings
from collections.abc import Callable, Iterator
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any

_LIBRARIES = (
    "celery.app.utils",
    "celery.canvas",
    "celery.signals",
    "django.core.cache",
    "django.core.checks",
    "django.core.signals",
    "django.tasks",
    "kombu.transport",
    "pydantic.root_model",
    "pydantic.type_adapter",
    "sentry_sdk",
    "unittest",
)
_LOCATION = "rafthttp://127.0.0.1:1,127.0.0.1:2"

_hooks: dict[str, list[Any]] = {}


def _record_hooks(module: Any, name: str) -> None:
    """Note the functions that are given to a registry that Python does not show."""
    register = getattr(module, name)
    hooks = _hooks.setdefault(f"{module.__name__}.{name}", [])

    def record(*args: Any, **kwargs: Any) -> Any:
        hooks.extend(filter(_is_ours, [*args, *kwargs.values()]))
        return register(*args, **kwargs)

    setattr(module, name, record)


def _is_ours(value: Any) -> bool:
    if type(value) is str:
        return value.startswith("rafthttp.")
    is_function = type(value) in (type(_is_ours), type(Path().exists))
    return str((value if is_function else type(value)).__module__).startswith("rafthttp")


def _is_code(value: Any) -> bool:
    return callable(value) or hasattr(type(value), "__get__") or _is_ours(value)


def _parts_of_class(kind: type) -> Iterator[tuple[str, Any]]:
    for name, value in list(vars(kind).items()):
        if _is_code(value):
            yield f"{kind.__name__}.{name}", value


def _parts_of_module(name: str, module: Any) -> Iterator[tuple[str, Any]]:
    """Give its functions, those of its classes, its signals, and our entries in its registries."""
    for key, value in list(getattr(module, "__dict__", {}).items()):
        kind = type(value)
        if issubclass(kind, type) and value.__module__ == name:
            yield from _parts_of_class(value)
        if kind.__name__ == "Signal":
            yield key, len(value.receivers)
        elif value is sys.lazy_modules:  # like `sys.modules`, it only tells what was imported
            continue
        elif kind in (dict, list, set):
            items = list(value.values() if kind is dict else value)
            if count := sum(map(_is_ours, items)):
                yield f"{name}.{key}", count
        elif _is_code(value):
            yield f"{name}.{key}", value


def _settings() -> dict[str, Any]:
    """Return what is no attribute of a module or a class. Each value is a copy."""
    root = logging.root
    return {
        "sys.meta_path": list(sys.meta_path),
        "sys.path": list(sys.path),
        "sys.path_hooks": list(sys.path_hooks),
        "sys.setprofile": sys.getprofile(),
        "sys.settrace": sys.gettrace(),
        "sys.setswitchinterval": sys.getswitchinterval(),
        "sys.setrecursionlimit": sys.getrecursionlimit(),
        "os.environ": dict(os.environ),
        "os.chdir": Path.cwd(),
        "gc.set_threshold": gc.get_threshold(),
        "gc.disable": gc.isenabled(),
        "gc.freeze": gc.get_freeze_count(),
        "threading.Thread": threading.active_count(),
        "warnings.filters": list(warnings.filters),
        "logging.lastResort": logging.lastResort,
        "logging.root": (root.level, list(root.handlers), list(root.filters), root.manager.disable),
        "signal.signal": [signal.getsignal(one) for one in signal.Signals],
        "signal.pthread_sigmask": signal.pthread_sigmask(signal.SIG_BLOCK, []),
        "add_error_processor": len(sys.modules["sentry_sdk"].get_global_scope()._error_processors),
        "LOCATION": sys.modules["django.conf"].settings.CACHES["default"]["LOCATION"],
    } | {name: len(hooks) for name, hooks in _hooks.items()}


class Footprint:
    """Compares the process with what it was when this object was made."""

    def __init__(self) -> None:
        self.steps: dict[str, list[str]] = {}
        self._modules = {name: one for name, one in sys.modules.items() if name != "__main__"}
        self._parts = self._list_parts()
        self._settings = _settings()

    def _list_parts(self) -> dict[tuple[str, str], Any]:
        parts: dict[tuple[str, str], Any] = {}
        for name, module in self._modules.items():
            parts |= {(name, key): one for key, one in _parts_of_module(name, module)}
        return parts

    def note(self, step: str) -> None:
        """Record what differs now, but not what a library has added to itself."""
        parts = self._list_parts()
        changed = {name for name, value in _settings().items() if value != self._settings[name]}
        for key in parts.keys() | self._parts.keys():
            before = self._parts.get(key)
            now = parts.get(key)
            is_same = now is before or (type(now) is int and now == before)
            if not is_same and (before is not None or type(now) is int or _is_ours(now)):
                changed.add(key[1])
        self.steps[step] = sorted(changed)


def _declare_shop(number: int) -> Any:
    from pydantic import BaseModel

    from rafthttp import StateMachine, Was, command

    marked = Annotated[Decimal, Was(int, convert=Decimal)]

    class Order(BaseModel):
        price: int if number == 1 else marked  # type: ignore[valid-type]

    class Shop(StateMachine):
        version = number
        orders: list[Order]

        @command
        def add(self) -> None:
            self.orders.append(Order(price=5))

    return Shop


async def _use_nodes(data_dir: Path, note: Callable[[str], None]) -> None:
    from rafthttp import Node
    from rafthttp.features.cluster_state import ClusterState
    from rafthttp.state.builtin.versions import AGES_SINCE
    from rafthttp.state.replica import active_rules

    first = _declare_shop(1)
    marked = _declare_shop(2)
    async with Node(first, data_dir=data_dir) as node:
        await node.call(first.add)
        note("node")
    async with Node(marked, data_dir=data_dir) as node:
        note("pending mark")
        await node.call(marked.add)

    earlier_dir = data_dir.with_name("earlier")
    version, ClusterState.version = ClusterState.version, AGES_SINCE - 1
    async with Node(first, data_dir=earlier_dir) as node:
        await node.call(first.add)
    ClusterState.version = version
    # Otherwise the node would upgrade these data at once, perhaps before the next comparison.
    vars(active_rules)["OLDEST_SERVED"] = AGES_SINCE - 1
    async with Node(marked, data_dir=earlier_dir) as node:
        note("earlier pending mark")
        await node.call(marked.add)
        note("earlier active mark")


def _use_adapters(note: Callable[[str], None]) -> None:
    from celery import Celery
    from django.core.cache import cache

    from rafthttp import Client, Node

    with Node() as node, Client(node) as client:
        client.cache.set("key", "value")
        note("client")
    note("stopped")
    cache.set("key", "value")
    importlib.import_module("rafthttp.contrib.celery")
    with Celery(broker="rafthttp+memory://", set_as_current=False) as app:
        app.finalize()
        note("adapters")


def main() -> None:
    """Use nodes with and without a mark, a client and the adapters, and print the changes."""
    _record_hooks(os, "register_at_fork")
    _record_hooks(atexit, "register")
    _record_hooks(threading, "_register_atexit")
    for name in _LIBRARIES:
        importlib.import_module(name)
    caches = {"default": {"BACKEND": "rafthttp.contrib.django.MemoryCache", "LOCATION": _LOCATION}}
    sys.modules["django.conf"].settings.configure(SECRET_KEY="x" * 50, CACHES=caches)
    sys.modules["sentry_sdk"].init(dsn="", release="1", auto_enabling_integrations=False)
    footprint = Footprint()
    importlib.import_module("rafthttp")
    footprint.note("import")
    loop = asyncio.new_event_loop()  # `asyncio.run` would set a signal handler
    loop.run_until_complete(_use_nodes(Path("data").absolute(), footprint.note))
    loop.run_until_complete(loop.shutdown_default_executor())
    loop.close()
    _use_adapters(footprint.note)
    print(json.dumps(footprint.steps))


if __name__ == "__main__":
    main()
