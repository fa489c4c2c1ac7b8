"""Find at an application's start the mistakes that a client would only find at its first call."""

from __future__ import annotations

from functools import cache
from pathlib import Path

from rafthttp.contrib.options import ConnectionOptions
from rafthttp.host.guesses.runners import is_test_process
from rafthttp.http.address_lists import parse_addresses
from rafthttp.http.security.secret_files import read_lines


def check_connection(options: ConnectionOptions) -> None:
    """Raise `ConfigError` for a malformed address or an unreadable key file. Connect to nothing."""
    _check_once(tuple(options.members), options.client_arguments.get("key_file"))


@cache  # under ASGI, Django creates a cache for each request
def _check_once(members: tuple[str, ...], key_file: str | Path | None) -> None:
    parse_addresses(members, "members")
    if key_file and not is_test_process():  # tests may have production's settings without its key
        read_lines(key_file)
