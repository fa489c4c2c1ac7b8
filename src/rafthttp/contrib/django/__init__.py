"""Back ends for Django's cache and tasks: `rafthttp.contrib.django.Cache` and `.Tasks`."""

from typing import TYPE_CHECKING

try:
    from rafthttp.contrib.django.backend import Cache, MemoryCache
    from rafthttp.contrib.django.ignoring import ignored_errors
    from rafthttp.contrib.django.locks import LockError, LockNotOwnedError
except ModuleNotFoundError as error:
    if (error.name or "").partition(".")[0] != "django":
        raise
    raise ModuleNotFoundError(
        "rafthttp.contrib.django needs Django: pip install django", name="django"
    ) from error

__all__ = ["Cache", "LockError", "LockNotOwnedError", "MemoryCache", "ignored_errors"]

if TYPE_CHECKING:
    from rafthttp.contrib.django.tasks_backend import Tasks as Tasks
else:

    def __getattr__(name: str) -> object:
        """Import `Tasks` at its first use: the cache also works without `django.tasks`."""
        if name != "Tasks":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from rafthttp.contrib.django.tasks_backend import Tasks

        return Tasks
