"""Read the URLs of the broker and the result back end: `rafthttp://[HOST:PORT,...][/APP]`.

Without members, the cluster is found as the adapters of the cache find it. `APP` keeps applications
on one cluster apart, as a virtual host of RabbitMQ or a database of Redis does. Celery's own lists,
`rafthttp://HOST:PORT;rafthttp://HOST:PORT`, also name the members of one cluster.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from rafthttp.contrib.clients import AdapterCluster, cluster_for
from rafthttp.contrib.options import parse_location, read_settings, select_connection_options


def cluster_of(url: str | None, options: Mapping[str, Any] | None = None) -> AdapterCluster:
    """Return the cluster of a URL. Nothing is connected.

    Args:
        url: the URL of the broker or the back end. None means `rafthttp://`.
        options: Celery's transport options. Only the connection's options count here.

    Raises:
        ConfigError: the URL or an option is not valid.
    """
    settings = read_settings("Celery's URL", url, select_connection_options(options or {}))
    return cluster_for(settings.members, **settings.connection)


def prefix_of(url: str | None) -> str:
    """Return how the names of a URL's application begin: `celery/`, or `celery/APP/`."""
    app = parse_location(url).app
    return f"celery/{app}/" if app else "celery/"
