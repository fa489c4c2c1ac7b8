"""Notice that this process runs tests, which must not reach the real state. It imports nothing."""

from __future__ import annotations

import os
import sys


def is_under_test_runner() -> bool:
    """Return whether Django's test runner, pytest or unittest runs the caller."""
    program = getattr(getattr(sys.modules.get("__main__"), "__spec__", None), "name", None)
    has_pytest = "pytest" in sys.modules and "PYTEST_CURRENT_TEST" in os.environ
    return has_pytest or program == "unittest.__main__" or has_django_test_environment()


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
