"""Show a `DeprecationWarning` to the user of a command, from whom Python would hide it."""

from __future__ import annotations

import sys
import warnings

from rafthttp.cli.output import print_error
from rafthttp.deprecation import deprecated


def warn(old: str, advice: str) -> None:
    """Print the warning as one line on stderr. `PYTHONWARNINGS` can hide it or make it an error."""
    with warnings.catch_warnings(record=True) as caught:
        if not sys.warnoptions:
            warnings.simplefilter("always", DeprecationWarning)
        deprecated(old, advice)
    for warning in caught:
        print_error(f"{warning.category.__name__}: {warning.message}")
