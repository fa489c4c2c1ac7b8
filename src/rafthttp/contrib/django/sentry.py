"""Let Sentry read each `LOCATION` that the cache accepts.

Right after Django has created a cache, Sentry parses the cache's `LOCATION` in the settings. At
`rafthttp://a:1,b:1` it raises an error, and so every use of the cache would fail.
"""

from __future__ import annotations

import re
import sys
from typing import Final

from django.conf import settings

_FIRST_ADDRESS: Final = re.compile(r"[\w+]+://[^/?,;\s]*")


def respell_for_sentry(location: object) -> None:
    """If Sentry is in use, replace a location in the settings by one with the same meaning."""
    if "sentry_sdk" not in sys.modules or not isinstance(location, str) or "://" not in location:
        return
    for params in settings.CACHES.values():
        if params.get("LOCATION") == location:
            params["LOCATION"] = _respell(location)


def _respell(location: str) -> str | list[str]:
    first = _FIRST_ADDRESS.match(location)
    if first is None:  # it is in quotes or brackets
        return [location]  # Sentry parses no list
    rest = location[first.end() :]
    if not rest or rest.startswith(("/", "?")):
        return location
    return f"{first[0]}/{rest}"
