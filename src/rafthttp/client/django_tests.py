"""Notice Django's tests, whose requests do not pass through `wsgi.py`. It never imports Django."""

from __future__ import annotations

import sys


def is_in_django_test() -> bool:
    """Return whether a test runner has set this process up, or a test client's request runs."""
    utils = sys.modules.get("django.test.utils")
    if utils is None:
        return False
    if hasattr(getattr(utils, "_TestState", None), "saved_data"):  # by `setup_test_environment`
        return True
    # During a request, the test client listens for exceptions under a name that begins like this.
    receivers = sys.modules["django.core.signals"].got_request_exception.receivers
    return any(str(key[0]).startswith("request-exception-") for key, *_ in receivers)
