"""`rafthttp secret`: make a secret for members, or a key that is derived from it."""

from __future__ import annotations

from argparse import Namespace
from pathlib import Path

from rafthttp.cli.output import CommandFailedError, out
from rafthttp.cli.plain import Parser
from rafthttp.http import Role, new_secret, read_secrets, role_key, write_secret


def parser() -> Parser:
    """Return the options."""
    parser = Parser("secret", "Make a new random secret for the members of a cluster.")
    parser.add_argument(
        "file", type=Path, nargs="?", help="write it to this new file, which only you can read"
    )
    roles = parser.add_mutually_exclusive_group()
    for role, who in ((Role.CLIENT, "clients"), (Role.ADMIN, "administrators")):
        roles.add_argument(
            f"--{role}",
            dest="role",
            action="store_const",
            const=role,
            help=f"make the key of {who} instead, from the members' secret",
        )
    parser.add_secret_file("the members' secret, for --client and --admin")
    return parser


def run(options: Namespace) -> None:
    """Print the secret, or write it to a file."""
    secret = new_secret()
    if options.role is not None:
        secret = role_key(read_secrets(options.secret_file)[0], options.role)
    if options.file is None:
        out(secret)
        return
    try:
        write_secret(options.file, secret)
    except FileExistsError:
        raise CommandFailedError(
            f"{options.file} exists, and was not changed; name another file"
        ) from None
    except OSError as error:
        raise CommandFailedError(f"cannot write {options.file}: {error.strerror}") from None
