"""Refuse those options of Redis or RabbitMQ that it is not safe to ignore.

An application that moves by its settings keeps options that mean nothing here. Most only cost a
warning. But without some, two applications would share their data, or send it as clear text.
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from typing import Any, Final

from rafthttp.http.address_lists import names_tls
from rafthttp.http.cluster_url import Location, list_set_options, refuse_lost_encryption
from rafthttp.http.security.tls_files import TLSFiles
from rafthttp.raft.errors import ConfigError

_DATABASE: Final = re.compile(r"(^|_)(db|database|vhost|virtual_host)$", re.IGNORECASE)
_PREFIX: Final = re.compile(r"(prefix|namespace)$|^keyprefix_", re.IGNORECASE)
_CIPHER: Final = re.compile(r"crypt|cipher|fernet|secure", re.IGNORECASE)
_PLAIN_CLIENTS: Final = re.compile(r"\b(django_redis|django_valkey|redis_cache)\.")
"""The clients of these packages make their keys as Django's cache does."""


def refuse_unsafe_options(ignored: Mapping[str, Any], url: Location, tls: object) -> None:
    """Raise `ConfigError` if data could mix, or travel as clear text, without these options.

    Args:
        ignored: The adapter would ignore these options.
        url: This is the adapter's URL.
        tls: This is the value of the option `tls`, or None.
    """
    options = dict(list_set_options(ignored))
    for name, value in ignored.items():
        options |= _read_pool(name, value)
    try:
        refuse_lost_encryption({**options, "tls": tls})
    except ConfigError:
        if not (names_tls(url.members, "the URL") or TLSFiles.from_environment(os.environ)):
            raise
    for name, value in options.items():
        _refuse_lost_separation(name, value, url.app)
        _refuse_lost_class(name, value)


def _read_pool(name: str, value: object) -> dict[str, Any]:
    """Return the database and the class of connection of a pool or a client of redis-py."""
    pool = getattr(value, "connection_pool", value)
    arguments = getattr(pool, "connection_kwargs", None)
    if not isinstance(arguments, Mapping):
        return {}
    uses_tls = "SSL" in str(getattr(pool, "connection_class", ""))
    return dict(list_set_options({f"{name}_db": arguments.get("db"), f"{name}_ssl": uses_tls}))


def _refuse_lost_separation(name: str, value: object, app: str) -> None:
    if _DATABASE.search(name):
        is_replaced = bool(app)
    elif _PREFIX.search(name) and str(value).lower() not in ("true", "1"):  # as kombu's switch is
        # Applications have prefixes because they share a database, whose number the URL may keep.
        is_replaced = bool(app) and not app.isdecimal()
    else:
        return
    if not is_replaced:
        raise ConfigError(
            f"{name:.100} would keep no data apart. Give each application its own name at the end"
            " of the URL, as in rafthttp://HOST:PORT/shop. To go on with the data that are stored"
            " under the present URL, remove the option instead"
        )


def _refuse_lost_class(name: str, value: object) -> None:
    """Refuse a class for django-redis that may make its own keys, or encrypts."""
    if name.lower() == "client_class" and not _PLAIN_CLIENTS.search(str(value)):
        raise ConfigError(
            f"{name} would not be used, so it would keep no data apart. Remove it. If that class"
            " changes the keys, do so in a KEY_FUNCTION"
        )
    if name.lower() in ("serializer", "compressor") and _CIPHER.search(str(value)):
        raise ConfigError(
            f"{name} would not be used, so it would encrypt nothing. Remove it, and encrypt the"
            " values before you store them, or use the option tls and encrypted disks"
        )
