"""`HeadLimitedConnection`: an HTTP parser whose limit holds however the bytes of a head arrive."""

from __future__ import annotations

import re
from typing import Final

import h11

from rafthttp.http.headers import HEAD_SIZE_BYTES_MAX

HEAD_TOO_LARGE: Final = 431
"""The `error_status_hint` of the parser's error."""

_END_OF_HEAD: Final = re.compile(rb"\n\r?\n")


class HeadLimitedConnection(h11.Connection):
    """h11 alone checks only an incomplete head, so it accepts any head that one read completes."""

    def __init__(
        self,
        role: type[h11.CLIENT | h11.SERVER],
        head_size_bytes_max: int = HEAD_SIZE_BYTES_MAX,
    ) -> None:
        super().__init__(role, head_size_bytes_max)
        self._head_size_bytes_max = head_size_bytes_max
        self._unparsed_bytes_max = 0
        """An upper bound, because h11 shows its buffer only as a copy."""

    def receive_data(self, data: bytes) -> None:
        """Take the bytes read (none at EOF)."""
        self._unparsed_bytes_max += len(data)
        super().receive_data(data)

    def next_event(self) -> h11.Event | type[h11.NEED_DATA | h11.PAUSED]:
        """Return the next part of a message.

        Raises:
            h11.RemoteProtocolError: The message is malformed, or its head is too large.
        """
        limit = self._head_size_bytes_max
        if self._unparsed_bytes_max > limit and self.their_state in (h11.IDLE, h11.SEND_RESPONSE):
            unparsed = self.trailing_data[0]
            self._unparsed_bytes_max = len(unparsed)
            if len(unparsed) > limit and _END_OF_HEAD.search(unparsed, 0, limit) is None:
                text = f"the head is larger than {limit} bytes"
                raise h11.RemoteProtocolError(text, HEAD_TOO_LARGE)
        return super().next_event()
