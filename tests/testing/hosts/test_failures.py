"""The cause of a failed start is found in what the processes of a host print."""

import pytest

from rafthttp.testing.hosts.failures import StartFailure, find_failure

FRAMES = ["Traceback (most recent call last):", '  File "app.py", line 1, in <module>', "    1 / 0"]
SYNTAX = ['  File "app.py", line 1', "    def book(:", "             ^"]
FAILED = "ERROR:    Application startup failed. Exiting."


@pytest.mark.parametrize(
    ("lines", "traceback"),
    [
        (["hello", *FRAMES, "Cannot import: the cause"], FRAMES),
        (["[7] [ERROR] this worker has no member, and tries again: the cause", "later"], []),
        (["ERROR:    the cause", "INFO:     Started server process [8]", FAILED], []),
        ([f"ERROR:    {FRAMES[0]}", *FRAMES[1:], "the cause", "", FAILED], FRAMES),
        (["hello", *SYNTAX, "Cannot import: the cause"], SYNTAX),
        (["ERROR:    no cache yet", "ERROR:    the cause", FAILED], []),
    ],
    ids=["import", "wsgi-worker", "two-asgi-workers", "own-lifespan", "syntax", "earlier-error"],
)
def test_the_cause_is_told_from_its_traceback(lines, traceback):
    assert find_failure(lines) == StartFailure("the cause", traceback)


def test_an_error_that_the_application_only_logs_is_no_failure():
    assert find_failure(["ERROR:    no cache yet", *FRAMES, "ZeroDivisionError"]) is None
