"""Listen on IPv4 and IPv6 at once, for a server that cannot know which its network has.

Each family gets a socket of its own. One socket for both would report IPv4 peers as `::ffff:…`.
"""

from __future__ import annotations

import errno
import socket
from typing import Final

_OTHER_WILDCARDS: Final = {
    "0.0.0.0": (socket.AF_INET6, "::"),  # noqa: S104 - the user has asked for all addresses
    "::": (socket.AF_INET, "0.0.0.0"),  # noqa: S104 - the same
}
_NO_SUCH_FAMILY: Final = (errno.EAFNOSUPPORT, errno.EPROTONOSUPPORT, errno.EADDRNOTAVAIL)


def listen_in_other_family(listening: socket.socket, backlog: int) -> list[socket.socket]:
    """Return a socket on `[::]` for one on `0.0.0.0`, and the reverse, with the same port.

    The list is empty if `listening` has a particular address, or the machine lacks that family.

    Raises:
        OSError: The port is in use in the other family.
    """
    host, port = listening.getsockname()[:2]
    if host not in _OTHER_WILDCARDS:
        return []
    family, wildcard = _OTHER_WILDCARDS[host]
    try:
        other = socket.create_server((wildcard, port), family=family, backlog=backlog)
    except OSError as error:
        if error.errno in _NO_SUCH_FAMILY:
            return []
        raise
    other.setblocking(False)
    return [other]
