"""The number of this release, as in `pyproject.toml`.

Unlike the package's metadata, it names the code that runs, also after an upgrade in place.
"""

from typing import Final

VERSION: Final = "0.13.0"
