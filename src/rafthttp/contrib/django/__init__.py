"""A cache back end for Django: `"BACKEND": "rafthttp.contrib.django.Cache"`."""

try:
    from rafthttp.contrib.django.backend import Cache, MemoryCache
    from rafthttp.contrib.django.ignoring import ignored_errors
    from rafthttp.contrib.django.locks import LockError, LockNotOwnedError
except ModuleNotFoundError as error:
    if (error.name or "").partition(".")[0] != "django":
        raise
    raise ModuleNotFoundError(
        "rafthttp.contrib.django needs Django: pip install 'raft-http[django]'", name="django"
    ) from error

__all__ = ["Cache", "LockError", "LockNotOwnedError", "MemoryCache", "ignored_errors"]
