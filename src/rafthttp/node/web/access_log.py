"""Keep the routine requests of members out of uvicorn's access log.

Members send several requests a second, which would bury the application's own lines.
"""

from __future__ import annotations

import logging
from collections.abc import Generator
from contextlib import contextmanager
from http import HTTPStatus
from typing import Final

from rafthttp.node.agreement import STATE
from rafthttp.node.forwarding.format import APPLY, READ_INDEX
from rafthttp.node.monitoring.poll import REPORT

_log: Final = logging.getLogger("rafthttp.node")


@contextmanager
def without_routine_requests(path: str) -> Generator[None]:
    """Drop the lines of routine requests to the endpoint at `path`, except at the level DEBUG.

    Requests that fail, and those of clients and administrators, are still logged.
    """
    routine = [("GET", path)]
    routine += [("PUT", f"{path}?op={op}") for op in (APPLY, READ_INDEX, REPORT, STATE)]

    def is_logged(record: logging.LogRecord) -> bool:
        match record.args:
            # The target begins with uvicorn's `--root-path`.
            case (_, method, str(target), _, HTTPStatus.OK) if any(
                method == own and target.endswith(ending) for own, ending in routine
            ):
                return _log.isEnabledFor(logging.DEBUG)
            case _:
                return True

    access_log = logging.getLogger("uvicorn.access")
    access_log.addFilter(is_logged)
    try:
        yield
    finally:
        access_log.removeFilter(is_logged)
