"""Protocol classes for uvicorn's option `http`, each with a change that a later release may make.

All of them serve ordinary requests as uvicorn does.
"""

from typing import Any

import h11
from uvicorn.protocols.http.h11_impl import H11Protocol

CAUSE = "has other internals"
"""Part of the log line and of each refusal."""


class _Parser:
    """h11 without its unparsed bytes."""

    def __init__(self) -> None:
        self._parser = h11.Connection(h11.SERVER)

    def __getattr__(self, name: str) -> Any:
        if name == "trailing_data":
            raise AttributeError(name)
        return getattr(self._parser, name)


class OtherParser(H11Protocol):
    """Has a parser that does not show the bytes behind a request."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        parser: Any = _Parser()
        self.conn = parser


class Frozen(H11Protocol):
    """Lets nobody replace its `shutdown`."""

    def __setattr__(self, name: str, value: object) -> None:
        if name == "shutdown":
            raise AttributeError(name)
        super().__setattr__(name, value)


class Closing(H11Protocol):
    """Closes every connection that it is told to forget. Only the take-over itself shows that."""

    def connection_lost(self, exc: Exception | None) -> None:
        """Close the transport, even after an error."""
        super().connection_lost(exc)
        self.transport.close()
