"""Read the URLs of the broker and the result back end: `rafthttp://[HOST:PORT,...][/APP]`.

Without members, the cluster is found as the adapters of the cache find it. `APP` keeps applications
on one cluster apart, as a virtual host of RabbitMQ or a database of Redis does. Celery's own lists,
`rafthttp://HOST:PORT;rafthttp://HOST:PORT`, also name the members of one cluster.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

from rafthttp.contrib.clients import AdapterCluster, cluster_for
from rafthttp.contrib.options import select_connection_options
from rafthttp.http.address_lists import parse_addresses, split_list
from rafthttp.raft.errors import ConfigError

_SCHEME: Final = "rafthttp://"
_ENTRY: Final = re.compile(r"(?P<member>[^/?#@]*)/*(?P<app>[\w.-]{0,64})/*", re.ASCII)


def cluster_of(url: str | None, options: Mapping[str, Any] | None = None) -> AdapterCluster:
    """Return the cluster of a URL. Nothing is connected.

    Args:
        url: the URL of the broker or the back end. None means `rafthttp://`.
        options: Celery's transport options. Only the connection's options count here.

    Raises:
        ConfigError: the URL or an option is not valid.
    """
    members, _ = _parse_url(url)
    return cluster_for(members, **select_connection_options(options or {}))


def prefix_of(url: str | None) -> str:
    """Return how the names of a URL's application begin: `celery/`, or `celery/APP/`."""
    _, app = _parse_url(url)
    return f"celery/{app}/" if app else "celery/"


def _parse_url(url: str | None) -> tuple[list[str], str]:
    """Return a URL's distinct members, and the name of its application, which may be empty."""
    members: list[str] = []
    apps: set[str] = set()
    for entry in split_list(url or (), "Celery's URL"):
        parts = _ENTRY.fullmatch(entry.removeprefix(_SCHEME))
        if parts is None:
            # A login or a query may hold a secret, which the error must not show.
            shown = re.sub(r"(?<=//).*@|^[^/]*@|(?<=\?).*", "...", entry)
            raise ConfigError(
                f"Celery's URL has {shown!r:.200}; write {_SCHEME}[HOST:PORT,...][/APP], where APP"
                " has up to 64 letters, digits, dots, dashes and underscores. A key and TLS belong"
                " in the transport options key_file and tls"
            )
        if parts["member"]:
            members.append(parts["member"])
        if parts["app"]:
            apps.add(parts["app"])
    if len(apps) > 1:
        raise ConfigError(f"Celery's URL names several applications: {', '.join(sorted(apps))}")
    parse_addresses(members, "Celery's URL")
    return list(dict.fromkeys(members)), "".join(apps)
