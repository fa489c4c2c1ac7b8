"""The number of this release, as in `pyproject.toml`.

Unlike the package's metadata, it names the code that runs, also after an upgrade in place.
"""

from typing import Final

VERSION: Final = "0.14.0"

USER_AGENT: Final = f"raft-http/{VERSION}"
"""Tells a member the release of each client, administrator and other member."""

PREVIOUS_RELEASE: Final = (0, 13)
"""Only this release may share a cluster with this one. Its `ClusterState` is `OLDEST_SERVED`."""
