"""`SessionReads`: keeps users logged in while the cluster does not answer.

Django's cache sessions take any exception of `get` for a missing session, and the response then
deletes the user's cookie. So a failed read of a session returns an object that raises the error at
its first use, which is outside Django's `try`. The request fails, and the cookie stays.
"""

from __future__ import annotations

from collections.abc import MutableMapping
from typing import Any, NoReturn

from rafthttp.contrib.django import plans
from rafthttp.contrib.django.layout import Place
from rafthttp.raft.errors import RaftHttpError


class _Unread(MutableMapping[str, Any]):
    def __init__(self, place: Place, error: Exception) -> None:
        self.place = place
        self.error = error

    def _fail(self, *_: object) -> NoReturn:
        raise self.error

    __getitem__ = __setitem__ = __delitem__ = __iter__ = __len__ = __reduce_ex__ = _fail


class SessionReads:
    """Reads the sessions that only the cache has, for one back end."""

    def __init__(self) -> None:
        self._failed: _Unread | None = None

    def get(self, place: Place, default: object) -> plans.Plan[Any]:
        """Return a session, `default`, or an object that raises the error of the read."""
        try:
            session = yield from plans.get(place, default)
        except (RaftHttpError, RuntimeError) as error:  # the second: it would block its own node
            session = self._failed = _Unread(place, error)
        else:
            self._failed = None
        return session

    def check_write(self, place: Place) -> None:
        """Raise the error of the last read, if that was a read of this session.

        Django reads a session just before it saves it, so that it does not undo a logout. It would
        take the result of a failed read as proof that the session still exists.
        """
        failed = self._failed
        if failed is not None and failed.place == place:
            self._failed = None
            raise failed.error
