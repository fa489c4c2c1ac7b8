"""Sign values with Django's `SECRET_KEY`, and accept those of `SECRET_KEY_FALLBACKS`, too."""

from __future__ import annotations

from django.conf import settings
from django.utils.encoding import force_bytes

from rafthttp.contrib import signing
from rafthttp.features.cache.arguments import Value


def encode(namespace: str, key: str, value: object) -> Value:
    """Return what the cluster keeps for a value."""
    return signing.encode(force_bytes(settings.SECRET_KEY), namespace, key, value)


def verify(namespace: str, key: str, stored: Value) -> int | memoryview:
    """Return the integer or the pickle in a stored value, or raise `UntrustedValueError`."""
    try:
        return signing.verify((force_bytes(settings.SECRET_KEY),), namespace, key, stored)
    except signing.UntrustedValueError:
        secrets = map(force_bytes, settings.SECRET_KEY_FALLBACKS)
        return signing.verify(secrets, namespace, key, stored)
