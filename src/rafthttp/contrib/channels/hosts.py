"""Read a layer's `hosts`, in the forms that channels_redis takes."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from rafthttp.raft.errors import ConfigError

_REDIS_PORT: Final = "6379"


class Hosts(NamedTuple):
    """The URLs of one cluster, and the options that were written beside them."""

    urls: list[str]
    options: dict[str, Any]


def parse_hosts(hosts: str | Sequence[Any]) -> Hosts:
    """Read URLs, pairs of host and port, and dicts with an `address` or a `host` and a `port`.

    Raises:
        ConfigError: An entry has another form, or still names Redis.
    """
    urls = []
    options = {}
    for entry in [hosts] if isinstance(hosts, str) else hosts:
        match entry:
            case str():
                urls.append(entry)
            case [host, port]:
                urls.append(_make_url(host, port))
            case {"address": str(address), **others}:
                urls.append(address)
                options.update(others)
            case {"host": host, "port": port, **others}:
                urls.append(_make_url(host, port))
                options.update(others)
            case _:
                raise ConfigError('hosts must list URLs, as in ["rafthttp://127.0.0.1:8101"]')
    return Hosts(urls, options)


def _make_url(host: str, port: int | str) -> str:
    if str(port) == _REDIS_PORT:
        raise ConfigError(
            "the port in hosts is still that of Redis. Write the URL that `rafthttp member` prints,"
            ' as in ["rafthttp://127.0.0.1:8101"]'
        )
    return f"rafthttp://[{host}]:{port}" if ":" in host else f"rafthttp://{host}:{port}"
