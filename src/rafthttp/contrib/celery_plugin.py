"""Let the command `celery` take a URL with `rafthttp://`, even without an application.

A container's probe runs `celery -b URL inspect ping`, which reads no `broker_transport`. kombu has
no entry point for transports, but Celery loads those of `celery.commands` at each start. That
happens with any broker, so this module only names the transport, and does not load the adapter.
"""

from typing import Final

import click
from kombu.transport import TRANSPORT_ALIASES

TRANSPORT_ALIASES.setdefault("rafthttp", "rafthttp.contrib.celery:Transport")

command: Final = click.Command(
    "rafthttp",
    hidden=True,
    no_args_is_help=True,
    help="Nothing to run: this plugin lets --broker take a URL that begins with rafthttp://.",
)
"""The entry point must be a command."""
