"""A worker logs the lines of its member, so that they go wherever the application's lines go.

    worker: LOG, Levels     at first, after each change, and as the answer to an empty list
    member: []              asks whether the worker is awake
    member: [line, …]       each line has the attributes of a `LogRecord`, in JSON

`member_process/log_relay.py` is the other end.
"""

from __future__ import annotations

import json
import logging
import socket
import threading
from contextlib import suppress
from typing import Final

import msgspec

from rafthttp.host.place.place import Place
from rafthttp.host.protocol.messages import LOG
from rafthttp.raft.support.backoff import backoff
from rafthttp.raft.support.frames import framed, read_frame
from rafthttp.raft.support.generations import generation

LOG_FORMAT: Final = "%(asctime)s [%(process)d] %(levelname)s %(name)s: %(message)s"
"""Of `rafthttp member`, and of its member if the application configures none."""

IS_REPORTED: Final = "rafthttp_is_reported"
"""An attribute of a line that Sentry has seen in the member, and must not see again."""

_FIRST_LOOK_SECONDS: Final = 0.05
_LOOK_SECONDS_MAX: Final = 5.0
"""Between two looks at the levels. An application may set them just after its node has started."""


class Levels(msgspec.Struct, frozen=True):
    """Which lines a worker would log.

    Attributes:
        loggers: the name and the level of each logger that has one; the root has no name.
        disabled: the level of `logging.disable`.
        handlers: see `handlers_now`. A worker of release 0.3 leaves it out.
    """

    loggers: tuple[tuple[str, int], ...] = ()
    disabled: int = logging.NOTSET
    handlers: tuple[str, ...] | None = None


def levels_now() -> Levels:
    """Return those of this process."""
    manager = logging.root.manager
    named = manager.loggerDict.copy().items()
    levels = [(name, one.level) for name, one in named if isinstance(one, logging.Logger)]
    loggers = (("", logging.root.level), *(one for one in levels if one[1]))
    return Levels(loggers, manager.disable, handlers_now())


def handlers_now() -> tuple[str, ...]:
    """Describe the application's handlers for the lines of `rafthttp`, with their filters."""
    return tuple(
        " ".join(type(one).__name__ for one in (handler, handler.formatter, *handler.filters))
        + f" {handler.level} {getattr(handler, 'baseFilename', '')}"
        for handler in _handlers_of(logging.getLogger("rafthttp"))
    )


def _handlers_of(logger: logging.Logger | None) -> list[logging.Handler]:
    """Return the application's handlers that get the lines of a logger."""
    found: list[logging.Handler] = []
    while logger is not None:
        found += (handler for handler in logger.handlers if handler is not _TO_SERVER)
        logger = logger.parent if logger.propagate else None
    return found


def log_to_server() -> None:
    """Send the lines that the application has no handler for to gunicorn's error log.

    Python would write them to standard error, which is the error log only of other servers.
    """
    if _server_logger() is not None:
        logging.getLogger("rafthttp").addHandler(_TO_SERVER)


def _server_logger() -> logging.Logger | None:
    logger = logging.root.manager.loggerDict.get("gunicorn.error")
    return logger if isinstance(logger, logging.Logger) and logger.handlers else None


class _ToServer(logging.Handler):
    """Acts only if it is the only handler of a line: the application may add one at any time."""

    def emit(self, record: logging.LogRecord) -> None:
        if not _handlers_of(logging.getLogger(record.name)):
            _deliver(record, _handlers_of(_server_logger()))


def _deliver(record: logging.LogRecord, handlers: list[logging.Handler]) -> None:
    for handler in handlers or filter(None, [logging.lastResort]):
        if record.levelno >= handler.level:
            handler.handle(record)


_TO_SERVER: Final = _ToServer()


def follow_log(place: Place) -> threading.Thread:
    """Start a thread that logs the lines of the present member, until that has ended."""
    thread = threading.Thread(target=_follow, args=(place,), name="rafthttp-log", daemon=True)
    thread.start()
    return thread


def _follow(place: Place) -> None:
    own, looks, sent = generation(), 0, levels_now()
    with suppress(OSError), place.connect(_LOOK_SECONDS_MAX) as sock:
        sock.sendall(LOG + framed(sent))
        while generation() == own:  # a greenlet lives on in a forked child
            sock.settimeout(backoff(_FIRST_LOOK_SECONDS, _LOOK_SECONDS_MAX, looks))
            try:
                sock.recv(1, socket.MSG_PEEK)
            except TimeoutError:
                looks += 1
                if levels_now() == sent:
                    continue
            else:
                sock.settimeout(None)
                if lines := read_frame(sock, list[bytes]):
                    for line in lines:
                        _log_line(line)
                    continue
            sent = levels_now()
            sock.sendall(framed(sent))


def record_of(line: bytes) -> logging.LogRecord:
    """Decode a line."""
    record = logging.makeLogRecord(json.loads(line))
    if isinstance(arguments := vars(record)["args"], list):
        record.args = tuple(arguments)
    return record


def _log_line(line: bytes) -> None:
    record = record_of(line)
    logger, is_reported = logging.getLogger(record.name), vars(record).pop(IS_REPORTED, False)
    try:
        if not logger.isEnabledFor(record.levelno):
            return
        if not is_reported and (logger.hasHandlers() or _server_logger() is None):
            logger.handle(record)
        elif logger.filter(record):
            _deliver(record, _handlers_of(logger) or _handlers_of(_server_logger()))
    except Exception:  # noqa: BLE001 - of a filter or handler of the application
        logging.Handler().handleError(record)
