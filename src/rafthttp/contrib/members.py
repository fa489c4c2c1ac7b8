"""Which members an adapter asks.

Those in its settings, or else the node of this process, or else those in the variables. A test gets
a member in memory in place of a node that it has not started, and if nothing names any members.

Only `Client(node)` knows that a worker must not ask its own address. Settings are imported before
any node exists, so the answer may change between two calls.
"""

from __future__ import annotations

import importlib.util
import os
import sys
from collections.abc import Sequence
from functools import cache
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from rafthttp.http.address_lists import parse_addresses, split_list
from rafthttp.node import web_server
from rafthttp.node.workers.origin import all_nodes
from rafthttp.node.workers.under_test import is_under_test_runner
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
    is_test, nodes = is_under_test_runner(), _candidates(path)
    if listed:
        return _for_list(listed, [node for node in nodes if not is_test or _is_real_here(node)])
    members = os.environ.get("RAFTHTTP_MEMBERS", "").strip()
    is_host = os.environ.get("RAFTHTTP_ADDRESS") or os.environ.get("RAFTHTTP_DATA_DIR")
    may_have_node = False
    if not nodes and (is_test or not (members or is_host)):
        may_have_node = not _import_django_application() or any(map(_is_served, all_nodes()))
        nodes = _candidates(path)
    if is_test and (nodes or may_have_node or not members):
        return _for_test(nodes)
    if nodes:
        return _stand_in() if _would_block(nodes[0]) else nodes[0]
    if is_host:
        return _node_of_environment(path or "/raft")
    if members:
        return _for_list(split_list(members, "RAFTHTTP_MEMBERS"), ())
    raise ConfigError(
        web_server.DURING_START_UP if web_server.is_django_starting() else _NO_MEMBERS
    )


def _candidates(path: str | None) -> list[Node[Any]]:
    """Return the nodes that have a cache, the best first. All processes must choose the same."""
    nodes = [
        node
        for node in reversed(all_nodes())
        if node._typed is not None
        and node not in _stand_ins.values()
        and (path is None or node.path.strip("/") == path.strip("/"))
        and (node._host.origin.function is None or _is_active(node))
    ]
    return sorted(
        nodes, key=lambda node: (node.path != "/raft", not _is_active(node), not _is_served(node))
    )


def _is_active(node: Node[Any]) -> bool:
    return node._runner.serving is not None or node._host.is_wsgi_worker


def _is_real_here(node: Node[Any]) -> bool:
    return _is_active(node) and node._host.private_place is None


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


def _for_test(nodes: Sequence[Node[Any]]) -> Node[Any]:
    """Return a node that this process runs or serves."""
    has_stand_in = os.getpid() in _stand_ins
    for node in nodes:
        runner = node._runner
        if runner.running is None and _is_real_here(node):  # a web server has made it a worker
            return node
        if runner.has_wsgi and not (has_stand_in or _is_active(node)):
            node._host.run_on_thread()
        if runner.serves_test_client and (web_server.blocks_loop or runner.settings.members):
            break
        # A test client may start a node after a login has gone to the stand-in.
        if runner.running is not None and not (has_stand_in and node._thread.runs_unasked):
            return node
    return _stand_in()


def _would_block(node: Node[Any]) -> bool:
    """Return whether a test client runs a member in memory on the loop that slowapi blocks."""
    runner = node._runner
    is_lasting = runner.keeps_data or runner.settings.members
    return web_server.blocks_loop and runner.serves_test_client and not is_lasting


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

    node: Node[Any] = Node(path=path)
    node._host.is_bystander = True
    return node


def _import_django_application() -> bool:
    """Import what Django's servers import, unlike `manage.py`. Return False if it is too early."""
    settings = getattr(sys.modules.get("django.conf"), "settings", None)
    if settings is None or not settings.configured:
        return True
    targets = (getattr(settings, name, None) for name in ("ASGI_APPLICATION", "WSGI_APPLICATION"))
    names = [target.rpartition(".")[0] for target in targets if target]
    if not names:
        return True
    is_ready = getattr(getattr(sys.modules.get("django.apps"), "apps", None), "ready", False)
    if not (is_ready and all(map(_import_whole, names))):
        return False
    beside = names[-1].removesuffix("wsgi") + "asgi"  # no setting of a new project names it
    return bool(all_nodes()) or not importlib.util.find_spec(beside) or _import_whole(beside)


def _import_whole(name: str) -> bool:
    """Return False if the caller is a part of this import."""
    return not getattr(importlib.import_module(name).__spec__, "_initializing", False)
