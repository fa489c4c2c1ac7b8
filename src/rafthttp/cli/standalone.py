"""Complete and describe the settings of a standalone member: `rafthttp member` without a module."""

from __future__ import annotations

import os
import socket
from argparse import Namespace
from pathlib import Path

from rafthttp.cli.member_settings import (
    is_loopback,
    is_unspecified,
    list_missing_options,
    read_advertise,
)
from rafthttp.cli.options import host_and_port
from rafthttp.cli.output import CommandFailedError, ExitCode
from rafthttp.http.address_lists import parse_addresses
from rafthttp.http.security.secret_files import state_directory
from rafthttp.raft.errors import ConfigError


def complete_options(options: Namespace) -> str:
    """Fill in the address and the data directory. Return the text to print once the member runs.

    Raises:
        CommandFailedError: an option is missing.
    """
    if options.listen is None:
        raise CommandFailedError(
            "give --listen HOST:PORT for a member without an application, such as --listen"
            " 127.0.0.1:8101, or name your application's node as MODULE:NODE",
            ExitCode.USAGE,
        )
    members = parse_addresses(options.members or "", "--members")
    _check_reachable(options, has_members=bool(members))
    host, port = host_and_port(options.listen)
    if options.advertise is not None:
        address_for_clients = read_advertise(options.advertise)
    elif is_unspecified(host):
        # A container's name may change at each start, and only the member itself dials this.
        options.advertise = f"[::1]:{port}" if ":" in host else f"127.0.0.1:{port}"
        address_for_clients = f"{socket.gethostname()}:{port}"
    else:
        options.advertise = options.listen
        address_for_clients = options.listen
    if options.data_dir is None:
        options.data_dir = _default_data_dir(port)
    lines = [
        f"Data directory: {os.path.abspath(options.data_dir)}",
        f"URL for your settings: rafthttp://{','.join(members) or address_for_clients}",
    ]
    if options.secret_file is not None:
        secret_file = os.path.abspath(options.secret_file)
        lines.append(f"Programs also need: RAFTHTTP_SECRET_FILE={secret_file}")
    return "\n".join(lines)


def _check_reachable(options: Namespace, *, has_members: bool) -> None:
    """Refuse a port for other machines, if these would lack the address or the secret."""
    lacks_secret = options.secret_file is None
    host, _ = host_and_port(options.listen)
    if has_members:
        missing = list_missing_options(options.listen, options.advertise, lacks_secret=lacks_secret)
        if missing:
            raise CommandFailedError("; and ".join(missing), ExitCode.USAGE)
    elif lacks_secret and not is_loopback(host):
        raise CommandFailedError(
            f"programs on other machines or in other containers need a secret for {options.listen}:"
            " write one with `rafthttp secret FILE`, add --secret-file FILE, and give them the"
            " same file as RAFTHTTP_SECRET_FILE",
            ExitCode.USAGE,
        )


def _default_data_dir(port: int) -> Path:
    """Return a directory named after the port alone, so that a member can change its host."""
    try:
        parent = state_directory()
    except ConfigError:
        parent = None
    if parent is None or not parent.is_absolute():
        raise CommandFailedError(
            "this user has no home directory for the data, or XDG_STATE_HOME is relative: give"
            " --data-dir DIR",
            ExitCode.USAGE,
        )
    return parent / f"member-{port}"
