"""Notice that this process runs tests, which must not reach the real state.

No variable counts: a server that a test starts inherits them, and a test may clear them.
"""

from __future__ import annotations

import sys
import traceback

_has_seen_runner = False


def is_under_test_runner() -> bool:
    """Return whether pytest, unittest or Django's test runner has begun in this process."""
    global _has_seen_runner  # noqa: PLW0603 - threads and exit handlers outlast the runner
    if not _has_seen_runner and _finds_runner():
        _has_seen_runner = True
    return _has_seen_runner


def _finds_runner() -> bool:
    modules = sys.modules
    if "_pytest.helpconfig" in modules:  # a run loads this plugin, and `import pytest` does not
        return True
    if "unittest" in modules:
        program = getattr(getattr(modules.get("__main__"), "__spec__", None), "name", None)
        results = getattr(modules.get("unittest.signals"), "_results", None)  # of current runs
        if results or program == "unittest.__main__" or has_django_test_environment():
            return True
    return sys.argv[1:2] == ["test"] and _runs_django_command()


def _runs_django_command() -> bool:
    """`manage.py test` and its parallel processes load the applications before the runner."""
    return any(
        frame.f_globals.get("__name__") in ("django.core.management", "django.test.runner")
        and frame.f_code.co_name in ("execute", "_init_worker")
        for top in sys._current_frames().values()
        for frame, _ in traceback.walk_stack(top)
    )


def has_django_test_environment() -> bool:
    """Return whether Django's `setup_test_environment` was called."""
    state = getattr(sys.modules.get("django.test.utils"), "_TestState", None)
    return hasattr(state, "saved_data")


def is_in_django_test() -> bool:
    """Return whether Django's tests or its test client run, which do not pass through `wsgi.py`."""
    if "django.test.utils" not in sys.modules:
        return False
    # During a request, the test client listens for exceptions under a name that begins like this.
    receivers = sys.modules["django.core.signals"].got_request_exception.receivers
    return has_django_test_environment() or any(
        str(key[0]).startswith("request-exception-") for key, *_ in receivers
    )
