"""Which members an adapter asks.

A node of this process comes first: only `Client(node)` knows that a worker must not ask its own
address. Settings are imported before any node exists, so the answer may change between two calls.
"""

from __future__ import annotations

import importlib
import os
import sys
from collections.abc import Sequence
from functools import cache
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from rafthttp.http.address_lists import parse_addresses, split_list
from rafthttp.node import web_server
from rafthttp.node.workers.origin import all_nodes
from rafthttp.node.workers.under_test import has_django_test_environment, is_under_test_runner
from rafthttp.raft.errors import ConfigError

if TYPE_CHECKING:
    from rafthttp.node.node import Node

Members: TypeAlias = "Node[Any] | Sequence[str]"
"""The first argument of `Client`."""

_NO_MEMBERS: Final = (
    "the cache has no members: this process has created no Node, and RAFTHTTP_MEMBERS is not set."
    " Write `node = Node()` at the top of a module that this program imports, and serve"
    " `node.wsgi(app)` or `node.mount(app)`. To use the members of another program, set"
    " RAFTHTTP_MEMBERS, or list them in Django's LOCATION or in the storage's URI"
)

_stand_ins: Final[dict[int, Node[Any]]] = {}
"""By process id, once a test has needed one."""


def situation() -> object:
    """Return a value that changes whenever `find_members` may. In a test, it always changes."""
    if is_under_test_runner():
        return object()
    return os.getpid(), [(node._host.origin.born, _is_active(node)) for node in all_nodes()]


def find_members(listed: Sequence[str], path: str | None) -> Members:
    """Return what to give to a client.

    Args:
        listed: the addresses in the adapter's settings; may be empty.
        path: of the endpoint, if these settings name one.

    Raises:
        ConfigError: there is no member, or a setting is malformed.
    """
    nodes = _candidates(path)
    if listed:
        return _for_list(listed, nodes)
    if is_under_test_runner() or any(node._runner.serves_test for node in nodes):
        found = _for_test(nodes)
        if found is not None:
            return found
    elif nodes:
        return nodes[0]
    if os.environ.get("RAFTHTTP_ADDRESS") or os.environ.get("RAFTHTTP_DATA_DIR"):
        return _node_of_environment(path or "/raft")
    if members := split_list(os.environ.get("RAFTHTTP_MEMBERS", ""), "RAFTHTTP_MEMBERS"):
        return _for_list(members, ())
    _import_django_application()
    if nodes := _candidates(path):
        return nodes[0]
    raise ConfigError(_NO_MEMBERS)


def _candidates(path: str | None) -> list[Node[Any]]:
    """Return the nodes that have a cache, the best first. All processes must choose the same."""
    nodes = [
        node
        for node in reversed(all_nodes())
        if node._typed is not None
        and (path is None or node.path.strip("/") == path.strip("/"))
        and (node._host.origin.function is None or _is_active(node))
    ]
    return sorted(
        nodes, key=lambda node: (node.path != "/raft", not _is_active(node), not _is_served(node))
    )


def _is_active(node: Node[Any]) -> bool:
    return node._runner.serving is not None or node._host.is_wsgi_worker


def _is_served(node: Node[Any]) -> bool:
    return node._runner.has_wsgi or node._runner.has_mount


def _for_list(listed: Sequence[str], nodes: Sequence[Node[Any]]) -> Members:
    """Return the node of the listed cluster, or else the addresses that can answer."""
    addresses = parse_addresses(listed, "members")
    for node in nodes:
        settings = node._host.settings()
        if not {settings.address, *(settings.members or ())}.isdisjoint(addresses):
            return node
    served = [node for node in nodes if _is_served(node) and _is_active(node)]
    if not (served or web_server.has_forking_server()):
        return listed
    others = [
        entry
        for entry, address in zip(listed, addresses, strict=True)
        if not web_server.is_served_here(address)
    ]
    if served and len(others) < len(listed):
        return served[0]
    if not others:
        raise ConfigError(
            f"this process would wait for itself at {', '.join(addresses)}, and nothing was done."
            " Serve `node.wsgi(app)` there, and use the cache in views, not during an import"
        )
    return others


def _for_test(nodes: Sequence[Node[Any]]) -> Node[Any] | None:
    """Return a node that is no live member; None if the test has only named members to ask."""
    has_stand_in = os.getpid() in _stand_ins
    for node in filter(_is_active, nodes):
        if _would_block(node):
            return _stand_in()
        # A test client may start a node after a login has gone to the stand-in.
        if not (has_stand_in and node._thread.runs_unasked):
            return node
    is_django = has_django_test_environment()
    if nodes and (is_django or nodes[0]._runner.has_wsgi) and not has_stand_in:
        nodes[0]._host.serve_test_client()
        return nodes[0]
    is_member_host = os.environ.get("RAFTHTTP_DATA_DIR") or (
        is_django and os.environ.get("RAFTHTTP_ADDRESS")
    )
    if is_member_host or any(map(_is_served, nodes)):
        return _stand_in()
    if not os.environ.get("RAFTHTTP_MEMBERS") and (is_django or nodes):
        return _stand_in()
    return None


def _would_block(node: Node[Any]) -> bool:
    """Return whether a test client runs a lone member on the loop that slowapi blocks."""
    runner = node._runner
    is_on_loop = runner.has_mount and runner.serves_test and node._host.private_place is None
    return web_server.blocks_loop and is_on_loop and not runner.settings.members


def _stand_in() -> Node[Any]:
    """Return a member in memory, which runs on a thread until this process of tests ends."""
    from rafthttp.node.node import Node

    node = _stand_ins.get(os.getpid()) or _stand_ins.setdefault(os.getpid(), Node())
    node._host.run_on_thread()
    return node


@cache
def _node_of_environment(path: str) -> Node[Any]:
    """Return a node that is never started. Its client finds this host's member by the variables."""
    from rafthttp.node.node import Node

    return Node(path=path)


def _import_django_application() -> None:
    """Import the modules that Django's servers import. A command of `manage.py` has not."""
    if getattr(getattr(sys.modules.get("django.apps"), "apps", None), "ready", False):
        settings = sys.modules["django.conf"].settings
        for name in ("ASGI_APPLICATION", "WSGI_APPLICATION"):
            if target := getattr(settings, name, None):
                importlib.import_module(target.rpartition(".")[0])
