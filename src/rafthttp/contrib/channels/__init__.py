"""A layer for Django Channels: `"BACKEND": "rafthttp.contrib.channels.Layer"`."""

try:
    from rafthttp.contrib.channels.layer import Layer
except ModuleNotFoundError as error:
    if (error.name or "").partition(".")[0] not in ("channels", "django"):
        raise
    raise ModuleNotFoundError(
        "rafthttp.contrib.channels needs Channels: pip install channels",
        name=error.name,
    ) from error

__all__ = ["Layer"]
