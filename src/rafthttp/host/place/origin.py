"""Note which module creates a node, so that the member process can create it again."""

from __future__ import annotations

import os
import sys
import time
import traceback
import weakref
from typing import Any, Final

import msgspec

from rafthttp.raft.errors import ConfigError

_nodes: Final[weakref.WeakValueDictionary[tuple[str, int], Any]] = weakref.WeakValueDictionary()
"""By the name of the module that has created them, and their number in it."""

_all: Final[list[weakref.ref[Any]]] = []
"""Also those that functions have created."""

_entries: Final[list[str]] = []

MAIN_NAMES: Final = ("__main__", "__mp_main__")
"""The script that Python runs has the second name in the processes of `multiprocessing`."""

_COUNT: Final = "__rafthttp_nodes__"
"""The variable in which a module counts its nodes."""


class Origin(msgspec.Struct, frozen=True):
    """Where a node was created.

    Attributes:
        module: the name of the module.
        file: its real path; empty if it has none.
        number: how many nodes that module had created before.
        function: the function that created the node; None at the top of the module.
        born: the time of that, in seconds since 1970.
        state: the name of the class of its state.
    """

    module: str
    file: str
    number: int
    function: str | None
    born: float
    state: str = ""

    @classmethod
    def note(cls, node: object) -> Origin:
        """Return the origin of a node, whose constructor calls this."""
        frame = sys._getframe(1)
        while frame.f_back is not None:
            module = f"{frame.f_globals.get('__name__')}."
            if module.startswith("rafthttp.contrib."):  # the application's count must not change
                return cls(module[:-1], "", 0, frame.f_code.co_name, time.time())
            is_own = frame.f_code.co_name == "__init__" and frame.f_locals.get("self") is node
            if not (is_own or module.startswith(("rafthttp.", "typing."))):
                break
            frame = frame.f_back
        _all.append(weakref.ref(node, _all.remove))
        names, name = frame.f_globals, frame.f_code.co_name
        file = os.path.realpath(names["__file__"]) if names.get("__file__") else ""
        module = str(names.get("__name__"))
        state = type(getattr(node, "state", None)).__name__
        if name != "<module>":
            return cls(module, file, 0, name, time.time(), state)
        number = names[_COUNT] = names.get(_COUNT, -1) + 1
        _nodes[_plain(module), number] = node
        return cls(module, file, number, None, time.time(), state)

    @property
    def key(self) -> tuple[str, int]:
        """What names the node in every process, also after a release."""
        return _plain(self.module), self.number

    def check(self) -> None:
        """Raise `ConfigError` if another process could not create the node again."""
        if self.function is not None:
            raise ConfigError(
                f"this node is created in the function {self.function} of {self.module}. With"
                " workers, the member process imports its module: write `node = Node(...)` at the"
                " top of a module, outside of all functions"
            )
        if not self.file:
            raise ConfigError(
                "this node is not created in a file. With workers, the member process imports its"
                " module: write `node = Node(...)` in a module, and import it from there"
            )

    def find(self) -> Any:
        """Return the node, once its module was imported.

        Raises:
            ConfigError: the import has not created it.
        """
        node = _nodes.get(self.key)
        if node is None:
            raise ConfigError(
                f"importing {self.file} has not created the node. Write `node = Node(...)` at the"
                ' top of the module, not under `if __name__ == "__main__":` or another condition'
            )
        return node


def note_entry() -> None:
    """Note the module that is being imported. It adds a node to its application."""
    for frame, _ in traceback.walk_stack(sys._getframe()):
        if frame.f_code.co_name == "<module>":
            _entries.append(str(frame.f_globals.get("__name__")))
            return


def entry_module() -> str | None:
    """Return the first module of `note_entry` that is no script, such as Django's `wsgi`."""
    return next((name for name in _entries if name not in MAIN_NAMES), None)


def created_nodes() -> list[Any]:
    """Return the nodes that modules of this process have created at their top."""
    return list(_nodes.values())


def all_nodes() -> list[Any]:
    """Return the application's nodes in this process, the oldest first."""
    # The constructor sets `asgi` last. It may have failed, or be running on another thread.
    return [node for ref in _all.copy() if hasattr(node := ref(), "asgi")]


def _plain(module: str) -> str:
    return MAIN_NAMES[0] if module in MAIN_NAMES else module
