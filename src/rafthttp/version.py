"""The number of this release, as in `pyproject.toml`.

Reading it with `importlib.metadata` would cost every member 1 MiB.
"""

from typing import Final

VERSION: Final = "0.7.0"
