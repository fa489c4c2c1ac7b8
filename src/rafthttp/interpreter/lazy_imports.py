"""Carry out lazy imports before a member starts, which would otherwise load a file while it runs.

That would block its event loop, and an installation may have replaced the file since the start.
The modules stay loaded until the process ends.
"""

import sys
from contextlib import suppress
from typing import Final

_ADAPTERS: Final = {
    "AiohttpEndpoint": "aiohttp.web",
    "UvicornServer": "uvicorn",
    "raft_protocol": "uvicorn",
    "admin_app": "starlette.applications",
}
"""The public names that serve only a program with a certain web framework or server."""


def load_lazy_imports(*module_names: str) -> None:
    """Load the lazy names of those modules that the program has imported, in this order."""
    for module_name in module_names:
        module = sys.modules.get(module_name)
        for name in () if module is None else list(vars(module)):
            if name not in _ADAPTERS or _ADAPTERS[name] in sys.modules:
                with suppress(Exception):  # such as a missing extra; a use of the name raises it
                    getattr(module, name)
